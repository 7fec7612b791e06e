"""The suite that every server with Idempotency-Key passes (tests/http/conformance), on web frameworks and the C ABI."""

import os
import sys
import unittest
from pathlib import Path

import test_wsgi_conformance
import wsgi_servers

from stores import ALL

# Options that only the middlewares for WSGI and ASGI have, and what no view is told.
OPTIONS = (
    "checkpoints created_then_ok disabled docs fences keep lease_ms max_in_flight max_request max_response old_names"
    " optional payload_field retry_after_ms store_timeout_ms strict strip keep_alive chunks"
).split()
# A view's key is held after a failure. Requests that wait read the database, where a failure leaves no answer.
# Without a verified user, a stored response also requires the first request's cookies.
OF_VIEWS = [*OPTIONS, "repeats", "shares_failures", "any_cookies"]
OF_ONCE = [*OF_VIEWS, "keyless_put"]
# Each of these takes a server more, and pay_once.py shows that options count.
FURTHER_SERVERS = [] if ALL else "hold ignore_fields lasting shared ttl_ms wait_ms".split()


class Frameworks(test_wsgi_conformance.Suite, unittest.TestCase):
    target = Path(__file__).with_name("framework_target.py")

    def setUp(self):
        self.python = wsgi_servers.python()
        if self.python is None:
            self.skipTest("no frameworks")

    def test_django(self):
        self.passes(self.python, "django once", *OF_ONCE, "any_header")

    def test_django_without_once(self):
        self.passes(self.python, "django plain", *OF_VIEWS, "any_header", "required")

    def test_django_by_asgi(self):
        self.passes(self.python, "django-async once", *OF_ONCE, "any_header", "cors")

    def test_flask(self):
        self.passes(self.python, "flask once", *OF_ONCE, *FURTHER_SERVERS)

    def test_flask_without_once(self):
        self.passes(self.python, "flask plain", *OF_VIEWS, "required")

    def test_fastapi(self):
        self.passes(self.python, "fastapi once", *OF_ONCE)

    def test_fastapi_without_once(self):
        self.passes(self.python, "fastapi plain", "checkpoints", "fences", "disabled", "keep_alive", "chunks")

    def test_over_servers(self):
        for framework, variable in ("flask", "POSTGRES"), ("fastapi", "MYSQL"), ("django", "POSTGRES"):
            with self.subTest(framework):
                store = os.environ.get(f"ONCEFLIGHT_TEST_{variable}") or self.skipTest(f"no {variable}")
                self.passes(self.python, f"{framework} once", *OF_ONCE, "any_header", store=store)


class ByTheCAbi(test_wsgi_conformance.Suite, unittest.TestCase):
    target = Path(__file__).with_name("capi_target.py")

    def test_as_the_header_says(self):
        self.passes(sys.executable, "", *OPTIONS, "hold", "streams", "cors")


if __name__ == "__main__":
    unittest.main()
