"""``onceflight.httpx`` and ``onceflight.requests``, in an environment that has both libraries."""

import os
import subprocess
import tempfile
import unittest

from wsgi_servers import HERE, python

from capi import LIBRARY, PATIENCE, ROOT


class Clients(unittest.TestCase):
    def test_http_clients(self):
        self.run_file("http_clients.py")

    def test_client_rules(self):
        self.run_file("client_rules.py")

    def test_client_visitors(self):
        self.run_file("client_visitors.py")

    def test_client_patience(self):
        self.run_file("client_patience.py")

    def test_client_streams(self):
        self.run_file("client_streams.py")

    def test_the_gateway_and_the_dashboard(self):
        self.run_file("stream_examples.py")

    def test_urllib3_before_2(self):
        with tempfile.TemporaryDirectory() as folder:
            install = [python() or "false", "-m", "pip", "install", "-q", "--target", folder, "urllib3==1.26.20"]
            if subprocess.run(install, capture_output=True, timeout=5 * PATIENCE).returncode:
                self.skipTest("it can't be installed")
            self.run_file("http_clients.py", "OverRequests", before=[folder])
            self.run_file("client_patience.py", "Threads", before=[folder])

    def run_file(self, name, *tests, before=()):
        if python() is None:
            self.skipTest("no environment for them")
        path = os.pathsep.join([*before, str(ROOT / "python")])
        environment = dict(os.environ, ONCEFLIGHT_LIBRARY=LIBRARY, PYTHONPATH=path)
        # No test needs a certificate, and each client of httpx would read all of them.
        environment.update(SSL_CERT_FILE="", SSL_CERT_DIR=str(HERE))
        command = [python(), str(HERE / name), *tests]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=5 * PATIENCE)
        self.assertEqual(done.returncode, 0, done.stderr)
