"""Tests that a leader reads its response body as it arrives, and that its followers get the complete body."""

import contextvars
import gzip
import queue
import time
import tracemalloc
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from unittest import mock

import anyio
import requests
from client_cases import PATIENCE, Server, merging
from http_clients import LONG
from httpx_library import httpx, once_httpx

import onceflight.requests
from onceflight._client.read_ahead import ReadAhead
from onceflight.client import Coalesce, wish


class Wrapper(httpx.BaseTransport):
    """A user-defined transport, which the client must call on the caller's thread."""

    def __init__(self):
        inner = httpx.HTTPTransport()
        self.handle_request, self.close = inner.handle_request, inner.close


class Streams(unittest.TestCase):
    def setUp(self):
        self.server = Server()
        self.addCleanup(self.server.server_close)
        self.addCleanup(self.server.shutdown)
        self.chunks = queue.Queue()

    def streams(self, method):
        """Sends a request with each client, and yields the client and an iterator over the response body."""
        for client in (httpx.Client(transport=once_httpx.Transport(merging())), once_httpx.Client(coalesce=merging())):
            self.addCleanup(client.close)
            with client.stream(method, self.server.url, timeout=PATIENCE) as response:
                yield client, response.iter_raw()
        session = onceflight.requests.Session(merging())
        self.addCleanup(session.close)
        response = session.request(method, self.server.url, stream=True, timeout=PATIENCE)
        yield session, response.iter_content(None)
        response.close()

    def test_body_is_streamed_before_it_is_complete(self):
        for method in ("GET", "POST"):
            for _ in range(3):
                self.server.respond(200, self.chunks)
            for _, body in self.streams(method):
                for word in (b"Tea", b"is", b"ready"):
                    self.chunks.put(word)
                    self.assertEqual(next(body), word)
                self.chunks.put(b"")
                self.assertEqual(list(body), [])

    def test_follower_gets_the_complete_body(self):
        for _ in range(3):
            self.server.respond(200, self.chunks)
        for client, body in self.streams("POST"):
            self.chunks.put(b"Tea")
            next(body)
            second = ThreadPoolExecutor(1).submit(client.request, "POST", self.server.url, timeout=PATIENCE)
            self.wait_for_follower(client)
            self.chunks.put(b" is ready")
            self.chunks.put(b"")
            self.assertEqual(list(body), [b" is ready"])
            self.assertEqual(second.result().content, b"Tea is ready")
        self.assertEqual(len(self.server.received), 3)

    def test_follower_gets_the_complete_body_after_the_leader_leaves(self):
        for transport in (None, Wrapper()):
            client = once_httpx.Client(coalesce=merging(), timeout=PATIENCE, transport=transport)
            self.addCleanup(client.close)
            self.server.respond(201, self.chunks)
            with client.stream("POST", self.server.url) as response:
                body = response.iter_raw()
                self.chunks.put(b"Tea")
                next(body)
                second = ThreadPoolExecutor(1).submit(client.post, self.server.url)
                self.wait_for_follower(client)
            for chunk in (b" is ready", b""):
                self.chunks.put(chunk)
            self.assertEqual(second.result().content, b"Tea is ready")
        self.assertEqual(len(self.server.received), 2)

    def test_responses_may_be_collected_before_they_are_read(self):
        """Followers must not hang while the leader leaves its response unread."""
        client, session = (
            once_httpx.Client(coalesce=merging(), timeout=PATIENCE),
            onceflight.requests.Session(merging()),
        )
        body = b"paid" * 100_000
        for each, send, read in (
            (
                client,
                lambda: client.send(client.build_request("POST", self.server.url), stream=True),
                httpx.Response.read,
            ),
            (session, lambda: session.post(self.server.url, stream=True, timeout=PATIENCE), lambda it: it.content),
        ):
            self.addCleanup(each.close)
            count = len(self.server.received)
            with ThreadPoolExecutor(3) as pool:
                concurrent = [pool.submit(send) for _ in range(2)]
                self.server.wait_for(count + 1)
                self.wait_for_follower(each)
                self.server.respond(201, body)
                received = [future.result() for future in concurrent]
                self.server.respond(201, self.chunks)
                with wish(key="another"):
                    received += [send()]
                    another = pool.submit(contextvars.copy_context().run, send)
                self.wait_for_follower(each)
                for chunk in (body, b""):
                    self.chunks.put(chunk)
                received += [another.result()]
            self.assertEqual([read(response) for response in received], [body] * 4)
            self.assertEqual(len(self.server.received), count + 2)

    def wait_for_follower(self, client):
        table = getattr(client, "coalesce", None) or self.coalesce_of(client)
        while not table.table.stats().waiting:
            time.sleep(0.001)

    def test_tasks_may_collect_responses_before_they_are_read(self):
        async def send_twice():
            received = []
            async with once_httpx.AsyncClient(coalesce=merging(), timeout=PATIENCE) as client:

                async def send():
                    received.append(await client.send(client.build_request("POST", self.server.url), stream=True))

                async with anyio.create_task_group() as tasks:
                    for _ in range(2):
                        tasks.start_soon(send)
                return [await response.aread() for response in received]

        for runtime in ("asyncio", "trio"):
            self.server.respond(201, b"paid" * 100_000)
            self.assertEqual(anyio.run(send_twice, backend=runtime), [b"paid" * 100_000] * 2)

    def test_threads_and_the_tasks_of_any_loop_share_a_response(self):
        """Only the leader's event loop can read its response, so followers must not try to."""
        url, body, coalesce = self.server.url, b"paid" * 100_000, Coalesce(mutation_ttl=LONG)
        client = once_httpx.Client(timeout=PATIENCE, coalesce=coalesce)
        self.addCleanup(client.close)

        async def post():
            async with once_httpx.AsyncClient(timeout=PATIENCE, coalesce=coalesce) as client:
                return await client.post(url)

        def collect(send):
            first = client.send(client.build_request("POST", url), stream=True)
            second = ThreadPoolExecutor(1).submit(contextvars.copy_context().run, send).result()
            return [first.read(), second.content]

        async def collect_in_a_loop(send):
            async with once_httpx.AsyncClient(timeout=PATIENCE, coalesce=coalesce) as client:
                first = await client.send(client.build_request("POST", url), stream=True)
                second = await anyio.to_thread.run_sync(send)
                return [await first.aread(), second.content]

        loops = [partial(anyio.run, backend=runtime) for runtime in ("asyncio", "trio")]
        first = [collect, *(partial(run, collect_in_a_loop) for run in loops)]
        second = [partial(client.post, url), *(partial(run, post) for run in loops)]
        for number, (lead, send) in enumerate(product(first, second)):
            self.server.respond(201, body)
            with self.subTest(lead=lead, send=send), wish(key=number):
                self.assertEqual(lead(send), [body] * 2)

    def test_response_can_be_closed_as_read_ahead_starts(self):
        client, start = once_httpx.Client(coalesce=merging(), timeout=PATIENCE, transport=Wrapper()), ReadAhead.start
        self.addCleanup(client.close)
        self.server.respond(201, b"paid" * 100_000)
        request = client.build_request("POST", self.server.url)
        response = ThreadPoolExecutor(1).submit(client.send, request, stream=True).result()

        def close_first(read_ahead):
            response.close()
            start(read_ahead)

        self.server.respond(201, b"sent anew")  # No follower was waiting yet, so the request is sent again.
        with mock.patch.object(ReadAhead, "start", close_first):
            self.assertEqual(client.post(self.server.url).content, b"sent anew")

    def test_oversized_response_is_complete_for_its_caller(self):
        """The leader must be able to read even while ``on_event`` waits for it."""
        received = queue.Queue()

        def on_event(event):
            if event.kind == "declined":
                received.put(pool.submit(next, body).result(PATIENCE))

        client = once_httpx.Client(coalesce=merging(max_response=100_000, on_event=on_event), timeout=PATIENCE)
        self.addCleanup(client.close)
        self.server.respond(201, self.chunks)
        body = client.send(client.build_request("POST", self.server.url), stream=True).iter_raw()
        with ThreadPoolExecutor(2) as pool:
            second = pool.submit(client.post, self.server.url)
            self.wait_for_follower(client)
            for chunk in (b"x" * 150_000, b"y" * 150_000, b""):
                self.chunks.put(chunk)
            self.assertRaisesRegex(httpx.ReadError, "too long", second.result)
            first = received.get(timeout=PATIENCE)
        self.assertEqual(first + b"".join(body), b"x" * 150_000 + b"y" * 150_000)

    def test_streamed_response_is_replayed_to_a_duplicate(self):
        client = once_httpx.Client(timeout=PATIENCE, coalesce=Coalesce(mutation_ttl=LONG))
        self.addCleanup(client.close)
        self.server.respond(201, b"paid" * 100_000)
        with client.stream("POST", self.server.url) as response:
            self.assertEqual(response.read(), client.post(self.server.url).content)

    def test_raw_body_is_not_decoded(self):
        """``shutil.copyfileobj(response.raw, file)`` must save the bytes as they were sent."""
        session, zipped = onceflight.requests.Session(), gzip.compress(b"a page")
        self.addCleanup(session.close)
        self.server.respond(200, zipped, content_encoding="gzip")
        self.assertEqual(session.post(self.server.url, stream=True).raw.read(), zipped)

    def test_large_response_is_not_copied_needlessly(self):
        """Joining the chunks needs twice the body's size, so one more copy would exceed the bound."""
        size = 8 << 20
        client = once_httpx.Client(coalesce=merging(), timeout=PATIENCE)
        session = onceflight.requests.Session(merging())
        for each in (client, session):
            self.addCleanup(each.close)
            self.server.respond(200, b"x" * size)
            tracemalloc.start()
            self.assertEqual(len(each.get(self.server.url).content), size)
            peak = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
            self.assertLess(peak, 2.5 * size, each)

    def test_identical_request_inside_a_stream_is_sent(self):
        client = once_httpx.Client(coalesce=merging(), timeout=PATIENCE)
        self.addCleanup(client.close)
        self.server.respond(200, self.chunks)
        self.server.respond(200, b"another")
        with client.stream("POST", self.server.url):
            self.assertEqual(client.post(self.server.url).content, b"another")
        self.chunks.put(b"")

    def coalesce_of(self, client):
        if isinstance(client, requests.Session):
            return client.get_adapter("http://").coalesce
        return client._transport.coalesce
