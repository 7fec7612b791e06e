"""Runs the tests of ``onceflight.httpx`` and ``onceflight.requests`` in an environment with both libraries."""

import os
import subprocess
import tempfile
import unittest

from wsgi_servers import HERE, python

from capi import LIBRARY, PATIENCE, ROOT


class Clients(unittest.TestCase):
    def test_shared_cases(self):
        self.run_tests("client_cases")

    def test_rules(self):
        self.run_tests("client_rules", "-k", "client_rules.Over*")

    def test_settings_and_streams(self):
        self.run_tests("client_rules", "client_streams", "-k", "client_rules.[!O]*", "-k", "client_streams.*")

    def test_timeouts_and_visitors(self):
        self.run_tests("client_timeouts", "client_visitors", "dashboard_example")

    def test_gateway_example(self):
        self.run_tests("gateway_example")

    def test_urllib3_before_2(self):
        with tempfile.TemporaryDirectory() as folder:
            install = [python() or "false", "-m", "pip", "install", "-q", "--target", folder, "urllib3==1.26.20"]
            if subprocess.run(install, capture_output=True, timeout=5 * PATIENCE).returncode:
                self.skipTest("urllib3 1.26 can't be installed")
            self.run_tests("client_cases.OverRequests", "client_timeouts.Threads", before=[folder])

    def run_tests(self, *names, before=()):
        if python() is None:
            self.skipTest("the test packages are not installed")
        path = os.pathsep.join([*before, str(ROOT / "python"), str(HERE)])
        environment = dict(os.environ, ONCEFLIGHT_LIBRARY=LIBRARY, PYTHONPATH=path)
        # No test needs a certificate, and each httpx client would otherwise load all of them.
        environment.update(SSL_CERT_FILE="", SSL_CERT_DIR=str(HERE))
        command = [python(), "-m", "unittest", *names]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=5 * PATIENCE)
        self.assertEqual(done.returncode, 0, done.stderr)
