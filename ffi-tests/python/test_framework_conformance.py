"""Runs the Idempotency-Key conformance suite (tests/http/conformance) against the web frameworks and the C ABI."""

import os
import sys
import unittest
from pathlib import Path

import test_wsgi_conformance
import wsgi_servers

from stores import ALL

# Views lack these features, which only the WSGI and ASGI middlewares have.
MIDDLEWARE_ONLY = (
    "checkpoints created_then_ok disabled docs fences keep lease_ms max_in_flight max_request max_response old_names"
    " optional payload_field retry_after_ms store_timeout_ms strict strip keep_alive chunks"
).split()
# A view's key is blocked after a failure. Waiting requests poll the database, so they don't share a failed response.
# Without a verified user, a view compares sessions by rules of its own.
MISSING_IN_VIEWS = [*MIDDLEWARE_ONLY, "repeats", "shares_failures", "credentials_mark"]
MISSING_IN_ONCE = [*MISSING_IN_VIEWS, "keyless_put"]
# Each of these options needs another server process, and once_cases.py already checks that options apply.
NIGHTLY_ONLY = [] if ALL else "hold ignore_fields lasting shared ttl_ms wait_ms".split()


class Frameworks(test_wsgi_conformance.Suite, unittest.TestCase):
    target = Path(__file__).with_name("framework_target.py")

    def setUp(self):
        self.python = wsgi_servers.python()
        if self.python is None:
            self.skipTest("no frameworks")

    def test_django(self):
        self.passes(self.python, "django once", *MISSING_IN_ONCE, "any_header")

    def test_django_without_once(self):
        self.passes(self.python, "django plain", *MISSING_IN_VIEWS, "any_header", "required")

    def test_django_under_asgi(self):
        self.passes(self.python, "django-async once", *MISSING_IN_ONCE, "any_header", "cors")

    def test_flask(self):
        self.passes(self.python, "flask once", *MISSING_IN_ONCE, *NIGHTLY_ONLY)

    def test_flask_without_once(self):
        self.passes(self.python, "flask plain", *MISSING_IN_VIEWS, "required")

    def test_fastapi(self):
        self.passes(self.python, "fastapi once", *MISSING_IN_ONCE)

    def test_fastapi_without_once(self):
        self.passes(self.python, "fastapi plain", "checkpoints", "fences", "disabled", "keep_alive", "chunks")

    def test_frameworks_on_database_servers(self):
        for framework, variable in ("flask", "POSTGRES"), ("fastapi", "MYSQL"), ("django", "POSTGRES"):
            with self.subTest(framework):
                store = os.environ.get(f"ONCEFLIGHT_TEST_{variable}") or self.skipTest(f"no {variable}")
                self.passes(self.python, f"{framework} once", *MISSING_IN_ONCE, "any_header", store=store)


class CAbi(test_wsgi_conformance.Suite, unittest.TestCase):
    target = Path(__file__).with_name("capi_target.py")

    def test_minimal_server_conforms(self):
        self.passes(sys.executable, "", *MIDDLEWARE_ONLY, "hold", "streams", "cors")


if __name__ == "__main__":
    unittest.main()
