"""Tests the httpx clients with inner transports that return a response whose body has been read."""

import asyncio
import gzip
import queue
import unittest
from itertools import count, product

from client_cases import PATIENCE, AsyncHttpx, Case, Httpx, merging
from httpx_library import httpx, once_httpx

PAGE = b"data: a page\n\n"


class LoggingTransport(httpx.HTTPTransport):
    def handle_request(self, request):
        response = super().handle_request(request)
        response.read()
        return response


class AsyncLoggingTransport(httpx.AsyncHTTPTransport):
    async def handle_async_request(self, request):
        response = await super().handle_async_request(request)
        await response.aread()
        return response


class LoggingHttpx(Httpx):
    def __init__(self, coalesce):
        self.client = httpx.Client(transport=once_httpx.Transport(coalesce, LoggingTransport()), timeout=PATIENCE)


class LoggingAsyncHttpx(AsyncHttpx):
    def __init__(self, coalesce):
        super().__init__()
        transport = once_httpx.AsyncTransport(coalesce, AsyncLoggingTransport())
        self.client = httpx.AsyncClient(transport=transport, timeout=PATIENCE)


class Logging(Case):
    def test_all_callers_get_the_body(self):
        client = self.client()
        for kind, is_chunked in product(("text/plain", "text/event-stream"), (False, True)):
            self.server.received.clear()
            callers = self.send_concurrently(client, 3, "POST", self.server.url)
            chunks = queue.Queue()
            chunks.put(PAGE)
            chunks.put(b"")
            self.server.respond(201, chunks if is_chunked else PAGE, content_type=kind)
            self.assertEqual([caller.result().content for caller in callers], [PAGE] * 3)
            self.assertEqual(len(self.server.received), 1)

    def test_events_are_cached(self):
        client = self.client(ttl=3600)
        for body in PAGE, b"another":
            self.server.respond(200, body, content_type="text/event-stream")
            self.assertEqual(client.send("POST", self.server.url).content, PAGE)

    def test_sender_keeps_its_headers_and_a_duplicate_gets_the_decoded_body(self):
        client = self.client(ttl=3600)
        self.server.respond(200, gzip.compress(PAGE), content_encoding="gzip")
        responses = [client.send("GET", self.server.url) for _ in range(2)]
        seen = [(response.content, response.headers.get("content-encoding")) for response in responses]
        self.assertEqual(seen, [(PAGE, "gzip"), (PAGE, None)])


class OverHttpx(Logging, unittest.TestCase):
    kind = LoggingHttpx


class OverAsyncHttpx(Logging, unittest.TestCase):
    kind = LoggingAsyncHttpx


class Mocks(unittest.TestCase):
    def test_events_in_memory_are_not_replayed(self):
        numbers = count(1)
        headers = {"content-type": "text/event-stream"}
        api = httpx.MockTransport(lambda _: httpx.Response(200, headers=headers, text=str(next(numbers))))

        async def ask_twice():
            async with once_httpx.AsyncClient(coalesce=merging(), transport=api) as client:
                return [await client.post("http://127.0.0.1/") for _ in range(2)]

        with once_httpx.Client(coalesce=merging(), transport=api) as client:
            responses = [client.post("http://127.0.0.1/") for _ in range(2)]
        responses += asyncio.run(ask_twice())
        self.assertEqual([response.text for response in responses], ["1", "2", "3", "4"])
