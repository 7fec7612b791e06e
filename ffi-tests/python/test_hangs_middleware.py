"""Tests the WSGI and ASGI middleware with one hung request, and with retries that give up early."""

import asyncio
import io
import unittest

from hung_work import BRIEF, LIMIT, Clock, Hangs, Work
from test_stale import Query

from onceflight import Timeout, asgi, wsgi

from stores import Sqlite
from support import Thread, until


class Middleware(Hangs, Sqlite, unittest.TestCase):
    """A retry gets 409 after ``wait``, which these tests turn into ``Timeout``."""

    def wsgi_client(self, work, url, chunks=1, **options):
        def application(environ, start_response):
            start_response("200 OK", [])
            return (work().encode() for _ in range(chunks))

        middleware = wsgi.Idempotency(application, url, wait=BRIEF, **options)
        self.addCleanup(middleware.table.close)
        key = self.key()

        def post():
            environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/pay", "HTTP_IDEMPOTENCY_KEY": key}
            environ.update({"CONTENT_LENGTH": "0", "wsgi.input": io.BytesIO(), "wsgi.url_scheme": "http"})
            statuses = []
            body = b"".join(middleware(environ, lambda status, *_: statuses.append(status)))
            if statuses != ["200 OK"]:
                raise Timeout()
            return body.decode()

        return post

    def asgi_client(self, work, url, chunks=1, **options):
        async def application(scope, receive, send):
            await send({"type": "http.response.start", "status": 200, "headers": []})
            for number in range(1, chunks + 1):
                body = (await asyncio.to_thread(work)).encode()
                await send({"type": "http.response.body", "body": body, "more_body": number < chunks})

        middleware = asgi.Idempotency(application, url, wait=BRIEF, **options)
        self.addCleanup(middleware.table.close)
        headers = [(b"idempotency-key", self.key().encode())]

        async def post():
            requests, sent = asyncio.Queue(), []
            requests.put_nowait({"type": "http.request"})

            async def send(message):
                sent.append(message)

            scope = {"type": "http", "method": "POST", "path": "/pay", "query_string": b"", "headers": headers}
            await middleware(scope, requests.get, send)
            if sent[0]["status"] != 200:
                raise Timeout()
            return sent[1]["body"].decode()

        return lambda: asyncio.run(post())

    def start(self, make_client, url, **options):
        work = Work(self)
        post = make_client(work, url, **options)
        self.hang(work, lambda: self.crowd(post, lambda _: work.has_started.is_set()))
        return work, post

    def test_hung_request_is_logged_and_keeps_its_key(self):
        for make_client in (self.wsgi_client, self.asgi_client):
            for url, options, ending in (
                ("memory:", {}, "set lease and max_lead"),
                (self.url, {}, "set max_lead"),
                (self.url, {"at_most_once": True}, r"\.py:\d+"),
            ):
                with self.subTest(client=make_client.__name__, url=url, **options):
                    work, post = self.start(make_client, url, **options)
                    self.assert_logged_once(post, ending)
                    self.assertEqual(work.calls, 1)

    def test_streamed_response_counts_from_its_last_chunk(self):
        clock = Clock(self)
        for make_client in (self.wsgi_client, self.asgi_client):
            work = Query()
            post = make_client(work, "memory:", chunks=3)
            first = Thread(post)
            for number in (1, 2, 3):
                until(lambda: work.calls == number)
                self.assertRaises(Timeout, post)
                clock.now += 29
                work.outcomes.put("chunk")
            first.result()
        self.assertEqual(self.logged, [])

    def test_hung_request_is_replaced_after_max_lead(self):
        for make_client in (self.wsgi_client, self.asgi_client):
            with self.subTest(make_client.__name__):
                _, post = self.start(make_client, "memory:", lease=LIMIT, max_lead=LIMIT)
                self.assert_recovers(post)
