"""CORS behaviour of the WSGI and ASGI middlewares."""

import asyncio
import subprocess
import unittest
from pathlib import Path

import test_asgi
import test_wsgi
import wsgi_servers
from test_aio import bounded

from stores import PATIENCE

PAGE = "https://shop.example"


class Frameworks(unittest.TestCase):
    def test_the_application_decides_the_cors_policy(self):
        """Flask-CORS and Starlette's CORSMiddleware stand inside of the middleware."""
        found = wsgi_servers.python()
        if found is None:
            self.skipTest("no Flask and Starlette")
        program = Path(__file__).with_name("cors_apps.py")
        told = subprocess.run([found, str(program)], stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True)
        each = [
            "400 first https://shop.example",  # without a key
            "201 first https://shop.example",
            "201 true https://shop.example",
            "201 true https://shop.example.org",
            "201 true None",
            "400 first None",
            "may",
            "may not",
        ]
        self.assertEqual(told.stdout.splitlines(), ["flask", *each, "starlette", *each])


class NobodyIsAsked(test_wsgi.Case):
    """An application without CORS may call a view by any method, as Django does. A question would be another order."""

    def test_before_it_has_answered_a_page(self):
        """Some have CORS for a part of their paths."""

        def app(environ, start_response):
            asked.append((environ["REQUEST_METHOD"], environ["PATH_INFO"]))
            allows = environ["PATH_INFO"] == "/pay"
            start_response("204 No Content", [("Access-Control-Allow-Origin", PAGE)] if allows else [])
            return [b""]

        asked, served = [], self.idempotency(app)
        question = {
            "HTTP_ACCESS_CONTROL_REQUEST_HEADERS": "idempotency-key",
            "HTTP_ORIGIN": PAGE,
            "HTTP_SEC_FETCH_SITE": "cross-site",
        }
        seen = []
        for method in ("POST", "OPTIONS", "POST"):
            told = self.ask(served, method, key=None, body=b"", **question)
            seen.append((told.code, told.header("Access-Control-Allow-Origin")))
        self.assertEqual(seen, [(400, None), (204, PAGE), (400, PAGE)])
        self.assertEqual(asked, [("OPTIONS", "*"), ("OPTIONS", "/pay"), ("OPTIONS", "/pay")])

    def test_by_wsgi(self):
        def app(environ, start_response):
            if environ["PATH_INFO"] != "/pay":
                start_response("404 Not Found", [])
                return [b""]
            return pay(environ, start_response)

        pay = test_wsgi.App()
        served = self.idempotency(app)
        self.ask(served, HTTP_ORIGIN=PAGE)
        self.assertTrue(self.ask(served, HTTP_ORIGIN=PAGE).replayed)
        self.assertEqual(self.ask(served, key=None, HTTP_ORIGIN=PAGE).problem, "key-missing")
        self.assertEqual(len(pay.executions), 1)

    def test_about_its_own_pages(self):
        """Even if a proxy has changed the server's name."""
        pay = test_wsgi.App(headers=[("Access-Control-Allow-Origin", PAGE)])
        served = self.idempotency(pay)
        for own in (
            {"HTTP_HOST": "127.0.0.1:8000", "HTTP_SEC_FETCH_SITE": "same-origin"},
            {"HTTP_HOST": "api.example:443"},
        ):
            for _ in range(2):
                self.ask(served, HTTP_ORIGIN="https://api.example", **own)
        self.assertEqual(len(pay.executions), 2)


class NobodyIsAskedByAsgi(test_asgi.Case):
    @bounded
    async def test_by_asgi(self):
        async def app(scope, receive, send):
            await (pay(scope, receive, send) if scope["path"] == "/pay" else test_asgi.respond(send, b"", 404))

        pay = test_asgi.App()
        served, headers = self.idempotency(app), [(b"origin", PAGE.encode())]
        await self.ask(served, headers=headers)
        self.assertTrue((await self.ask(served, headers=headers)).replayed)
        self.assertEqual((await self.ask(served, key=None, headers=headers)).problem, "key-missing")
        self.assertEqual(len(pay.executions), 1)

    @bounded
    async def test_the_one_that_asks_stays_until_it_is_answered(self):
        """Django stops a view whose client leaves."""

        async def app(scope, receive, send):
            await receive()
            leaving = asyncio.ensure_future(receive())
            await test_asgi.turns()
            if not leaving.done():
                await test_asgi.respond(send, b"", 200, [(b"access-control-allow-origin", PAGE.encode())])
                self.assertEqual(await leaving, {"type": "http.disconnect"})

        told = await self.ask(
            self.idempotency(app), key=None, headers=[(b"origin", PAGE.encode()), (b"sec-fetch-site", b"cross-site")]
        )
        self.assertEqual((told.problem, told.header("access-control-allow-origin")), ("key-missing", PAGE))


if __name__ == "__main__":
    unittest.main()
