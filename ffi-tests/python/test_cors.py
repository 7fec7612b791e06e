"""Tests the CORS behaviour of the WSGI and ASGI middlewares."""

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
        """Flask-CORS and Starlette's CORSMiddleware run inside the idempotency middleware."""
        interpreter = wsgi_servers.python()
        if interpreter is None:
            self.skipTest("no Flask and Starlette")
        program = Path(__file__).with_name("cors_apps.py")
        process = subprocess.run(
            [interpreter, str(program)], stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True
        )
        expected = [
            "400 first https://shop.example",  # This request has no key.
            "201 first https://shop.example",
            "201 true https://shop.example",
            "201 true https://shop.example.org",
            "201 true None",
            "400 first None",
            "may",
            "may not",
        ]
        self.assertEqual(process.stdout.splitlines(), ["flask", *expected, "starlette", *expected])


class WsgiProbes(test_wsgi.Case):
    """The middleware learns the CORS policy by sending OPTIONS requests to the application.

    Django calls a view for any method, so a probe to an application without CORS could place a second order.
    """

    def test_path_is_probed_only_after_the_application_has_shown_cors_support(self):
        """Some applications enable CORS for only some of their paths."""

        def app(environ, start_response):
            calls.append((environ["REQUEST_METHOD"], environ["PATH_INFO"]))
            allows = environ["PATH_INFO"] == "/pay"
            start_response("204 No Content", [("Access-Control-Allow-Origin", PAGE)] if allows else [])
            return [b""]

        calls, served = [], self.idempotency(app)
        preflight = {
            "HTTP_ACCESS_CONTROL_REQUEST_HEADERS": "idempotency-key",
            "HTTP_ORIGIN": PAGE,
            "HTTP_SEC_FETCH_SITE": "cross-site",
        }
        seen = []
        for method in ("POST", "OPTIONS", "POST"):
            response = self.ask(served, method, key=None, body=b"", **preflight)
            seen.append((response.code, response.header("Access-Control-Allow-Origin")))
        self.assertEqual(seen, [(400, None), (204, PAGE), (400, PAGE)])
        self.assertEqual(calls, [("OPTIONS", "*"), ("OPTIONS", "/pay"), ("OPTIONS", "/pay")])

    def test_application_without_cors_is_not_probed(self):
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

    def test_same_origin_request_causes_no_probe(self):
        """This also holds if a proxy has rewritten the Host header."""
        pay = test_wsgi.App(headers=[("Access-Control-Allow-Origin", PAGE)])
        served = self.idempotency(pay)
        for own in (
            {"HTTP_HOST": "127.0.0.1:8000", "HTTP_SEC_FETCH_SITE": "same-origin"},
            {"HTTP_HOST": "api.example:443"},
        ):
            for _ in range(2):
                self.ask(served, HTTP_ORIGIN="https://api.example", **own)
        self.assertEqual(len(pay.executions), 2)


class AsgiProbes(test_asgi.Case):
    @bounded
    async def test_application_without_cors_is_not_probed(self):
        async def app(scope, receive, send):
            await (pay(scope, receive, send) if scope["path"] == "/pay" else test_asgi.respond(send, b"", 404))

        pay = test_asgi.App()
        served, headers = self.idempotency(app), [(b"origin", PAGE.encode())]
        await self.ask(served, headers=headers)
        self.assertTrue((await self.ask(served, headers=headers)).replayed)
        self.assertEqual((await self.ask(served, key=None, headers=headers)).problem, "key-missing")
        self.assertEqual(len(pay.executions), 1)

    @bounded
    async def test_probe_stays_connected_until_its_response(self):
        """Django cancels a view when its client disconnects."""

        async def app(scope, receive, send):
            await receive()
            disconnect = asyncio.ensure_future(receive())
            await test_asgi.turns()
            if not disconnect.done():
                await test_asgi.respond(send, b"", 200, [(b"access-control-allow-origin", PAGE.encode())])
                self.assertEqual(await disconnect, {"type": "http.disconnect"})

        response = await self.ask(
            self.idempotency(app), key=None, headers=[(b"origin", PAGE.encode()), (b"sec-fetch-site", b"cross-site")]
        )
        self.assertEqual((response.problem, response.header("access-control-allow-origin")), ("key-missing", PAGE))


if __name__ == "__main__":
    unittest.main()
