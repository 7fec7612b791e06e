"""Runs the Idempotency-Key conformance suite (tests/http/conformance) against the web frameworks and the C ABI."""

import os
import subprocess
import sys
import unittest
from pathlib import Path

import test_wsgi_conformance
import wsgi_servers
from test_wsgi_conformance import SAFETY, SUITE


def test_skips_are_recorded():
    subprocess.run([sys.executable, SUITE / "skips.py"], check=True)


class Frameworks(test_wsgi_conformance.Suite, unittest.TestCase):
    target = Path(__file__).with_name("framework_target.py")

    def setUp(self):
        self.python = wsgi_servers.python()
        if self.python is None:
            self.skipTest("no frameworks")

    def test_django(self):
        self.passes(self.python, "django once", brief=SAFETY)

    def test_django_without_once(self):
        self.passes(self.python, "django plain")

    def test_django_under_asgi(self):
        self.passes(self.python, "django-async once")

    def test_flask(self):
        self.passes(self.python, "flask once")

    def test_flask_without_once(self):
        self.passes(self.python, "flask plain")

    def test_fastapi(self):
        self.passes(self.python, "fastapi once", brief=SAFETY)

    def test_fastapi_without_once(self):
        self.passes(self.python, "fastapi plain")

    def test_django_on_postgres(self):
        self.passes_on_server("django", "POSTGRES")

    def test_flask_on_postgres(self):
        self.passes_on_server("flask", "POSTGRES")

    def test_fastapi_on_mysql(self):
        self.passes_on_server("fastapi", "MYSQL")

    def passes_on_server(self, framework, variable):
        store = os.environ.get(f"ONCEFLIGHT_TEST_{variable}") or self.skipTest(f"no {variable}")
        self.passes(self.python, f"{framework} once", f"{framework}-once-network", store=store)


class CAbi(test_wsgi_conformance.Suite, unittest.TestCase):
    target = Path(__file__).with_name("capi_target.py")

    def test_minimal_server_conforms(self):
        self.passes(sys.executable, "", "c", brief=SAFETY)


if __name__ == "__main__":
    unittest.main()
