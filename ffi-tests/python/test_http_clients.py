"""Runs the tests of ``onceflight.httpx`` and ``onceflight.requests`` in an environment with both libraries."""

import os
import subprocess
import tempfile
import unittest

from wsgi_servers import HERE, python

from capi import LIBRARY, PATIENCE, ROOT


class Clients(unittest.TestCase):
    def test_adapters(self):
        self.run_tests("http_clients")

    def test_rules(self):
        self.run_tests("client_rules", "-k", "client_rules.Over*")

    def test_rules_of_settings_and_streams(self):
        self.run_tests("client_rules", "client_streams", "-k", "client_rules.[!O]*", "-k", "client_streams.*")

    def test_timeouts_and_visitors(self):
        self.run_tests("client_timeouts", "client_visitors", "dashboard_example")

    def test_the_gateway(self):
        self.run_tests("gateway_example")

    def test_urllib3_before_2(self):
        with tempfile.TemporaryDirectory() as folder:
            install = [python() or "false", "-m", "pip", "install", "-q", "--target", folder, "urllib3==1.26.20"]
            if subprocess.run(install, capture_output=True, timeout=5 * PATIENCE).returncode:
                self.skipTest("it can't be installed")
            self.run_tests("http_clients.OverRequests", "client_timeouts.Threads", before=[folder])

    def run_tests(self, *names, before=()):
        if python() is None:
            self.skipTest("no environment for them")
        path = os.pathsep.join([*before, str(ROOT / "python"), str(HERE)])
        environment = dict(os.environ, ONCEFLIGHT_LIBRARY=LIBRARY, PYTHONPATH=path)
        # No test needs a certificate, and each client of httpx would read all of them.
        environment.update(SSL_CERT_FILE="", SSL_CERT_DIR=str(HERE))
        command = [python(), "-m", "unittest", *names]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=5 * PATIENCE)
        self.assertEqual(done.returncode, 0, done.stderr)
