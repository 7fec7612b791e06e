"""Tests that the HTTP clients fan a stream out to all callers, and serve outdated responses during a refresh."""

import queue
import socket
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from itertools import product
from unittest import mock

import anyio
import requests
from client_cases import PATIENCE, TRUNCATED, Case, merging
from http_clients import OurAsyncHttpx, OurHttpx, OurRequests
from httpx_library import httpx, once_httpx

import onceflight.requests
from onceflight._client.shared import SharedRequest
from onceflight.client import wish

EVENTS, LINES, JSON = "text/event-stream", "application/x-ndjson", "application/json"
HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n"
LONG = 3600
SDK_HEADERS = {"Anthropic-Version": "1", "X-Stainless-Lang": "python"}
PROMPT = b'{"messages":[{"input":{"stream":true}}]}'


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


class StreamCase(Case):
    def setUp(self):
        super().setUp()
        # A slow machine must not make a stream idle.
        patch = mock.patch("onceflight._client.fanout.MAX_IDLE", LONG)
        patch.start()
        self.addCleanup(patch.stop)

    def openers(self, **options):
        """Yields a function for each client that sends a request and returns the response and an iterator over its
        body."""
        client = once_httpx.Client(coalesce=merging(**options), trust_env=False)
        session = onceflight.requests.Session(merging(**options))
        session.trust_env = False

        def by_httpx(method, url=self.server.url, timeout=PATIENCE, **named):
            timeout = httpx.Timeout(PATIENCE, read=timeout)
            response = client.send(client.build_request(method, url, timeout=timeout, **named), stream=True)
            return response, response.iter_raw()

        def by_requests(method, url=self.server.url, timeout=PATIENCE, **named):
            response = session.request(method, url, stream=True, timeout=(PATIENCE, timeout), **named)
            return response, response.iter_content(None)

        by_httpx.table, by_requests.table = client.coalesce.table, session.get_adapter("http://").coalesce.table
        with client, session:
            yield from (by_httpx, by_requests)

    def stream(self, kind=EVENTS, cache_control="public"):
        chunks = queue.Queue()
        self.server.respond(200, chunks, content_type=kind, cache_control=cache_control)
        self.server.received.clear()
        return chunks


class Threads(StreamCase, unittest.TestCase):
    def test_late_caller_reads_the_stream_from_its_start(self):
        for method, kind in product(("GET", "POST"), (EVENTS, LINES)):
            for open_stream in self.openers():
                with self.subTest(method=method, kind=kind, open_stream=open_stream):
                    chunks = self.stream(kind)
                    response, first = copy_context().run(open_stream, method)  # This is another caller.
                    chunks.put(b"Tea")
                    self.assertEqual(next(first), b"Tea")
                    (head, second), (_, slow) = open_stream(method), open_stream(method)
                    self.assertEqual((next(second), head.headers["content-type"]), (b"Tea", kind))
                    response.close()
                    chunks.put(b" is ready")
                    self.assertEqual(next(second), b" is ready")
                    chunks.put(b"")
                    self.assertEqual((list(second), b"".join(slow)), ([], b"Tea is ready"))
                    self.assertEqual(len(self.server.received), 1)

    def test_get_stream_is_shared_only_if_it_is_public(self):
        for open_stream in self.openers():
            opened = []
            for session in b"one", b"two":
                (chunks := self.stream(cache_control="no-cache")).put(session)
                opened.append((chunks, *open_stream("GET")))
                self.assertEqual(next(opened[-1][2]), session)
            for chunks, response, _ in opened:
                chunks.put(b"")
                response.close()

    def test_followers_waiting_for_the_head_share_the_stream(self):
        for open_stream in self.openers():
            with ThreadPoolExecutor(3) as pool:
                opening = [pool.submit(open_stream, "POST") for _ in range(3)]
                until(lambda open_stream=open_stream: open_stream.table.stats().waiting == 2)
                chunks = self.stream()
                chunks.put(b"Tea")
                self.assertEqual([next(each.result()[1]) for each in opening], [b"Tea"] * 3)
                chunks.put(b"")

    def test_keyed_stream_is_finished_and_cached(self):
        for open_stream in self.openers(ttl=LONG):
            chunks, named = self.stream(), {"Idempotency-Key": "7"}
            open_stream("POST", headers=named)[0].close()
            chunks.put(b"Tea")
            chunks.put(b"")
            until(lambda open_stream=open_stream: open_stream.table.stats().completed == 1)
            self.assertEqual((b"".join(open_stream("POST", headers=named)[1]), len(self.server.received)), (b"Tea", 1))

    def test_each_reader_has_its_own_timeout_and_the_last_one_closes_the_connection(self):
        extend_wait = SharedRequest.extend_wait  # The patch keeps the headers from timing out on a slow machine.
        patched = mock.patch.object(
            SharedRequest, "extend_wait", lambda it, until: not it.is_settled or extend_wait(it, until)
        )
        patched.start()
        self.addCleanup(patched.stop)
        for open_stream in self.openers():
            with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(2) as pool:
                url = f"http://127.0.0.1:{listener.getsockname()[1]}"
                impatient = pool.submit(open_stream, "POST", url, timeout=0.05)
                with listener.accept()[0] as connection:
                    connection.settimeout(PATIENCE)
                    connection.sendall(HEAD)
                    response, patient = open_stream("POST", url)
                    with self.assertRaises((httpx.ReadTimeout, requests.RequestException)):
                        next(impatient.result()[1])
                    connection.sendall(b"3\r\nTea\r\n")
                    self.assertEqual(next(patient), b"Tea")
                    response.close()
                    while connection.recv(1000):
                        pass

    def test_truncated_stream_is_an_error_for_all_readers(self):
        for open_stream in self.openers(ttl=LONG):
            self.server.respond(200, content_type=EVENTS, **TRUNCATED)
            for _, body in [open_stream("POST"), open_stream("POST")]:
                self.assertRaises((httpx.TransportError, requests.RequestException), list, body)
            self.assertEqual(open_stream.table.stats().completed, 0)

    def test_mock_is_read_on_the_callers_thread_until_a_follower_joins(self):
        def events():
            while True:
                yield threading.current_thread().name.encode()

        public = {"content-type": EVENTS, "cache-control": "public"}
        fake = httpx.MockTransport(lambda _: httpx.Response(200, headers=public, content=events()))
        with once_httpx.Client(transport=fake) as client, client.stream("GET", self.server.url) as one:
            first = one.iter_raw()
            self.assertEqual(next(first), b"MainThread")
            with client.stream("GET", self.server.url) as other:
                second = other.iter_raw()
                self.assertEqual([next(second), next(second)], [b"MainThread", b"onceflight-stream"])
            self.assertEqual(next(first), b"onceflight-stream")

    def test_downloads_are_not_shared(self):
        for open_stream in self.openers():
            both = [self.stream("application/zip") for _ in range(2)]
            bodies = [open_stream("GET")[1] for _ in both]
            for chunks, chunk in product(both, (b"zip", b"")):
                chunks.put(chunk)
            self.assertEqual(([b"".join(body) for body in bodies], len(self.server.received)), ([b"zip"] * 2, 2))

    def test_unstreamed_prompts_of_anthropics_sdk_are_shared(self):
        for open_stream in self.openers():
            self.server.received.clear()
            with ThreadPoolExecutor(3) as pool:
                opening = [pool.submit(self.prompt, open_stream, "POST", SDK_HEADERS, PROMPT) for _ in range(3)]
                until(lambda open_stream=open_stream: open_stream.table.stats().waiting == 2)
                chunks = queue.Queue()
                self.server.respond(200, chunks, content_type=JSON)
                for chunk in b"[1,", b"2]", b"":
                    chunks.put(chunk)
                self.assertEqual([b"".join(each.result()[1]) for each in opening], [b"[1,2]"] * 3)
            self.assertEqual(len(self.server.received), 1)

    def test_other_streamed_reads_get_their_body_as_it_arrives(self):
        reads = [
            ("GET", SDK_HEADERS, PROMPT, JSON),
            ("POST", {"Anthropic-Version": "1"}, PROMPT, JSON),
            ("POST", SDK_HEADERS, b'{"stream": true}', JSON),
            ("POST", SDK_HEADERS, b"--a file", JSON),
            ("POST", SDK_HEADERS, PROMPT, "application/zip"),
        ]
        for method, headers, body, kind in reads:
            for open_stream in self.openers():
                (chunks := self.stream(kind)).put(b"[1,")
                response, arriving = self.prompt(open_stream, method, headers, body)
                self.assertEqual(next(arriving), b"[1,")
                chunks.put(b"")
                response.close()

    def prompt(self, open_stream, method, headers, body):
        body_argument = "content" if open_stream.__name__ == "by_httpx" else "data"
        with wish(reads=True):
            return open_stream(method, headers=headers, **{body_argument: body})


class Unchunked(unittest.TestCase):
    """Tests requests against a server that does not use chunked encoding."""

    def open(self, kind, length=None):
        """Returns a response whose head has arrived, and the server's end of its connection."""
        session = onceflight.requests.Session()
        session.trust_env = False
        self.addCleanup(session.close)
        with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            response = pool.submit(session.post, url, stream=True, timeout=PATIENCE, headers={"Idempotency-Key": "7"})
            connection = listener.accept()[0]
            self.addCleanup(connection.close)
            framing = "" if length is None else f"content-length: {length}\r\n"
            connection.sendall(f"HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\n{framing}\r\n".encode())
            return response.result(), connection

    def test_events_are_delivered_as_they_arrive(self):
        for kind, length in product((EVENTS, LINES), (None, 8)):
            response, connection = self.open(kind, length)
            lines = response.iter_lines()
            for event in b"one", b"two":
                connection.sendall(event + b"\n")
                self.assertEqual(next(lines), event)
            if length is None:
                connection.shutdown(socket.SHUT_WR)
            self.assertEqual(list(lines), [])

    def test_empty_stream_ends(self):
        self.assertEqual(self.open(EVENTS, length=0)[0].content, b"")

    def test_truncated_stream_is_an_error(self):
        response, connection = self.open(EVENTS, length=8)
        connection.sendall(b"one\n")
        connection.shutdown(socket.SHUT_WR)
        self.assertRaises(requests.RequestException, list, response.iter_lines())

    def test_reads_of_other_bodies_keep_their_sizes(self):
        response, connection = self.open("application/octet-stream")
        with ThreadPoolExecutor(1) as pool:
            records = pool.submit(list, response.iter_content(16))
            for size in [4, 12] * 3:
                connection.sendall(bytes(size))
                time.sleep(0.01)  # The pause lets each part arrive separately.
            connection.shutdown(socket.SHUT_WR)
            self.assertEqual(records.result(), [bytes(16)] * 3)


class Tasks(Case, unittest.TestCase):
    def test_stream_continues_after_the_first_task_is_cancelled(self):
        async def main(chunks):
            async with once_httpx.AsyncClient(coalesce=merging(), trust_env=False, timeout=PATIENCE) as client:
                async with client.stream("POST", self.server.url) as one:
                    first = one.aiter_raw()
                    other = await client.send(client.build_request("POST", self.server.url), stream=True)
                    chunks.put(b"Tea")
                    await first.__anext__()
                    with anyio.move_on_after(0.01):
                        await first.__anext__()
                chunks.put(b" is ready")
                chunks.put(b"")
                return await other.aread()

        for backend in ("asyncio", "trio"):
            self.server.respond(200, chunks := queue.Queue(), content_type=EVENTS)
            self.assertEqual(anyio.run(main, chunks, backend=backend), b"Tea is ready")
        self.assertEqual(len(self.server.received), 2)


class Stale(Case):
    def test_reads_get_the_old_response_during_a_renewal_and_after_its_failure(self):
        ended = threading.Semaphore(0)
        client = self.client(ttl=LONG, renew_before=LONG, on_event=lambda it: it.kind == "led" and ended.release())
        self.server.respond(200, b"old")
        client.send("GET", self.server.url)
        ended.acquire()
        with self.assertLogs("onceflight") as log:
            for count, status in ((2, 503), (3, 200)):
                self.assertEqual([client.send("GET", self.server.url).content for _ in range(3)], [b"old"] * 3)
                self.assertEqual(len(self.server.wait_for(count)), count)
                self.server.respond(status, b"new")
                self.assertTrue(ended.acquire(timeout=PATIENCE))
            until(lambda: any("status 503" in line for line in log.output))
        self.server.respond(200, b"newer")
        self.assertEqual(client.send("GET", self.server.url).content, b"new")
        self.assertTrue(ended.acquire(timeout=PATIENCE))

    def test_renewal_whose_response_is_marked_no_store_is_not_logged(self):
        client = self.client(ttl=LONG, renew_before=LONG)
        self.server.respond(200, b"old")
        client.send("GET", self.server.url)
        with mock.patch("onceflight._client.attempts.log_failure") as log_failure:
            self.server.respond(200, b"uncached", cache_control="no-store")
            self.server.respond(503)
            until(lambda: client.send("GET", self.server.url).content == b"old" and log_failure.called)
            self.assertIn("status 503", log_failure.call_args_list[0].args[1])
            self.server.respond(200, b"new")
            until(lambda: client.send("GET", self.server.url).content == b"new")
            self.server.respond(200, b"newer")
            until(lambda: not self.stats_of(client).in_flight)

    def test_a_write_is_never_renewed(self):
        client = self.client(ttl=LONG, renew_before=LONG)
        self.server.respond(201, b"paid")
        self.assertEqual([client.send("POST", self.server.url).content for _ in range(2)], [b"paid"] * 2)
        self.assertEqual(self.stats_of(client).leads, 1)

    def stats_of(self, client):
        return (self.coalesce_of(client) if isinstance(client, OurRequests) else client.client.coalesce).table.stats()


class StaleOverHttpx(Stale, unittest.TestCase):
    kind = OurHttpx


class StaleOverAsyncHttpx(Stale, unittest.TestCase):
    kind = OurAsyncHttpx


class StaleOverRequests(Stale, unittest.TestCase):
    kind = OurRequests


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
