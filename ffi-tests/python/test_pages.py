"""Tests Python's options for rejection pages. tests/http/conformance covers the behaviour that all servers share."""

import unittest

import test_asgi
import test_wsgi

BROWSER = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
PAGES = {
    "a template": '<p id="{name}">{status} {payment}</p>',
    "a function": lambda problem: f'<p id="{problem.name}">{problem.status} {problem.payment}</p>',
}
MISSING = '<p id="key-missing">400 You haven’t been charged.</p>'


class Pages(test_wsgi.Case):
    def test_the_default_page_is_served(self):
        served = self.idempotency(test_wsgi.App())
        response = self.ask(served, key=None, HTTP_ACCEPT=BROWSER)
        self.assertEqual((response.code, response.header("Content-Type")), (400, "text/html; charset=utf-8"))
        self.assertIn("<h1>", response.body.decode())

    def test_a_custom_page_replaces_the_default(self):
        for kind, page in PAGES.items():
            with self.subTest(kind):
                self.sent_key += "1"
                served = self.idempotency(test_wsgi.App(), page=page)
                self.assertEqual(self.ask(served, key=None, HTTP_ACCEPT=BROWSER).body.decode(), MISSING)
                self.assertEqual(self.ask(served, key=None).problem, "key-missing")
                responses = [self.ask(served, HTTP_ACCEPT=BROWSER, body=body) for body in (b"1", b"1", b"2")]
                self.assertEqual([it.body[:11] for it in responses], [b"execution 1", b"execution 1", b'<p id="key-'])

    def test_a_custom_document_replaces_the_default(self):
        served = self.idempotency(test_wsgi.App(), document=lambda problem: {"error": problem["title"]})
        response = self.ask(served, key=None)
        self.assertEqual(response.header("Content-Type"), "application/json")
        self.assertEqual(response.body, b'{"error": "An Idempotency-Key is required"}')

    def test_an_invalid_page_option_is_rejected(self):
        with self.assertRaisesRegex(TypeError, "page=7: pass a function"):
            self.idempotency(test_wsgi.App(), page=7)


class AsgiPages(test_asgi.Case):
    @test_asgi.bounded
    async def test_a_custom_page_replaces_the_default(self):
        for page in PAGES.values():
            served = self.idempotency(test_asgi.App(), page=page)
            response = await self.ask(served, key=None, headers=[(b"accept", BROWSER.encode())])
            self.assertEqual(response.body.decode(), MISSING)


class Reasons(unittest.TestCase):
    def test_failure_page_says_whether_the_customer_was_charged(self):
        from onceflight._http.rules import NO_RESPONSE, NOT_EXECUTED, to_request
        from onceflight.wsgi import Idempotency

        rules = Idempotency(lambda environ, start: [], "memory:")._rules
        for reason, status, payment in ((NO_RESPONSE, 500, "may have been"), (NOT_EXECUTED, 503, "haven’t been")):
            rejection = rules.reject(reason, to_request("", {"accept": BROWSER}.get))
            self.assertEqual(rejection.code, status)
            self.assertIn(f"You {payment} charged", rejection.body.decode())
            self.assertIn(b'"detail"', rules.reject(reason, to_request("")).body)


if __name__ == "__main__":
    unittest.main()
