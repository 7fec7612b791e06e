"""The closed table of a middleware is freed with the middleware's last reference, as in test_closed_tables.py."""

import asyncio
import io
from contextlib import suppress

from test_closed_tables import assert_freed, fail, references_to, url, without_collection

from onceflight import asgi, wsgi

__all__ = ["url", "without_collection"]  # These fixtures apply here too.

REQUESTS = [("/pay", "first"), ("/pay", "first"), ("/pay", ""), ("/fail", "second")]
"""The path and the key of a payment, its replay, a rejected request, and a request whose application raises."""


def test_closed_table_of_wsgi_middleware_is_freed(url):
    def application(environ, start_response):
        if environ["PATH_INFO"] == "/fail":
            fail()
        start_response("200 OK", [])
        return [b"paid"]

    statuses = []

    def post(middleware, path, key):
        environ = {"REQUEST_METHOD": "POST", "PATH_INFO": path, "HTTP_IDEMPOTENCY_KEY": key}
        environ.update({"CONTENT_LENGTH": "0", "wsgi.input": io.BytesIO(), "wsgi.url_scheme": "http"})
        with suppress(LookupError):
            list(middleware(environ, lambda status, *_: statuses.append(int(status[:3]))))

    middleware = wsgi.Idempotency(application, url)
    references = references_to(middleware.table)
    for path, key in REQUESTS:
        post(middleware, path, key)
    middleware.table.close()
    del middleware
    assert statuses == [200, 200, 400]
    assert_freed(references)


def test_closed_table_of_asgi_middleware_is_freed(url):
    async def application(scope, receive, send):
        if scope["path"] == "/fail":
            fail()
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"paid"})

    statuses = []

    async def send(message):
        if "status" in message:
            statuses.append(message["status"])

    async def post(middleware, path, key):
        messages = asyncio.Queue()
        messages.put_nowait({"type": "http.request"})
        scope = {"type": "http", "method": "POST", "path": path, "query_string": b""}
        scope["headers"] = [(b"idempotency-key", key.encode())]
        with suppress(LookupError):
            await middleware(scope, messages.get, send)

    middleware = asgi.Idempotency(application, url)
    references = references_to(middleware.table)
    for path, key in REQUESTS:
        asyncio.run(post(middleware, path, key))
    middleware.table.close()
    del middleware
    assert statuses == [200, 200, 400]
    assert_freed(references)
