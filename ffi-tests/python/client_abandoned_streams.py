"""Tests streams that a caller leaves before their end, without closing the response."""

import gc
import threading
import time
import unittest
from contextlib import nullcontext
from contextvars import Context
from unittest import mock

import anyio
from client_cases import PATIENCE
from client_streams import EVENTS, LONG, StreamCase, until
from httpx_library import httpx, once_httpx

from onceflight._common import streams
from onceflight.client import Coalesce, wish

KEY = {"Idempotency-Key": "order-7"}


def after_idle_timeout():
    return mock.patch.object(streams, "monotonic", lambda: time.monotonic() + 2 * LONG)


class Abandoned(StreamCase, unittest.TestCase):
    def setUp(self):
        super().setUp()
        # Neither a slow machine nor a garbage collection may end a stream unless the test asks for it.
        patch = mock.patch("onceflight._client.fanout.MAX_IDLE", LONG)
        patch.start()
        self.addCleanup(patch.stop)
        gc.disable()
        self.addCleanup(gc.enable)

    def answer(self, *events):
        """Queues a stream for each event, which sends that event and stays open. Returns the first one's queue."""
        self.server.queued.clear()
        queues = [self.stream() for _ in events]
        for chunks, event in zip(queues, events):
            chunks.put(event)
            self.addCleanup(chunks.put, b"")
        return queues[0]

    def ask(self, open_stream, method="POST", **arguments):
        """Returns the first event, and keeps both the response and its iterator."""
        response, body = open_stream(method, **arguments)
        self.addCleanup(body.close)
        self.addCleanup(response.close)
        return next(body)

    def test_caller_that_has_read_from_a_stream_gets_a_new_one(self):
        for open_stream in self.openers():
            self.answer(b"1", b"2", b"3", b"4")
            answers = [self.ask(open_stream, json=prompt) for prompt in ("tea", "tea", "coffee", "tea")]
            self.assertEqual(answers, [b"1", b"2", b"3", b"4"])

    def test_caller_rejoins_a_public_feed(self):
        for open_stream in self.openers():
            self.answer(b"1", b"2")
            self.assertEqual([self.ask(open_stream, "GET") for _ in range(2)], [b"1", b"1"])

    def test_idle_stream_accepts_no_reader_but_continues(self):
        for open_stream in self.openers():
            chunks = self.answer(b"1", b"2")
            _, body = open_stream("POST")
            self.assertEqual([next(body), Context().run(self.ask, open_stream)], [b"1", b"1"])
            with after_idle_timeout():
                self.assertEqual(Context().run(self.ask, open_stream), b"2")
            chunks.put(b"rest")
            chunks.put(b"")
            self.assertEqual(list(body), [b"rest"])

    def test_stream_that_waits_for_its_server_is_not_idle(self):
        is_waiting = threading.Event()
        may_end = threading.Event()
        self.addCleanup(may_end.set)

        def events():
            yield b"1"
            is_waiting.set()
            may_end.wait(PATIENCE)

        api = mock.Mock(side_effect=lambda _: httpx.Response(200, headers={"content-type": EVENTS}, content=events()))
        client = once_httpx.Client(transport=httpx.MockTransport(api), timeout=PATIENCE)
        threading.Thread(target=client.post, args=[self.server.url]).start()
        self.assertTrue(is_waiting.wait(PATIENCE))
        with after_idle_timeout(), client.stream("POST", self.server.url):
            self.assertEqual(api.call_count, 1)

    def test_write_with_a_key_always_rejoins(self):
        for headers in KEY, {}:
            for open_stream in self.openers():
                self.answer(b"1", b"2")
                with nullcontext() if headers else wish(key="order-7"):
                    self.ask(open_stream, headers=headers)
                    with after_idle_timeout():
                        self.assertEqual(self.ask(open_stream, headers=headers), b"1")

    def test_write_with_a_key_outlives_its_iterator(self):
        for open_stream in self.openers():
            self.answer(b"1", b"2")
            with wish(key="order-7"):
                response, body = open_stream("POST")
                next(body)
                del body
                is_closed = getattr(response, "is_closed", False)  # httpx2 closes a response with its iterator.
                self.assertEqual(self.ask(open_stream), b"2" if is_closed else b"1")
                response.close()

    def test_dropped_response_ends_its_thread_and_is_not_cached(self):
        for is_read in True, False:
            for open_stream in self.openers(ttl=LONG):
                self.answer(b"1", b"2")
                earlier = set(threading.enumerate())
                response, body = open_stream("POST")
                (thread,) = (new for new in set(threading.enumerate()) - earlier if new.name == "onceflight-stream")
                if is_read:
                    next(body)
                is_in_cycle = not is_read and type(response).__module__ == "httpx"
                del response, body
                deadline = time.monotonic() + PATIENCE
                while thread.is_alive():
                    self.assertLess(time.monotonic(), deadline)
                    if is_in_cycle:
                        gc.collect()
                    thread.join(0.1)
                self.assertEqual(self.ask(open_stream), b"2")

    def test_dropped_response_with_an_idempotency_key_is_finished(self):
        headers = {"content-type": EVENTS}
        api = httpx.MockTransport(lambda _: httpx.Response(200, headers=headers, content=iter([b"1", b"2"])))
        client = once_httpx.Client(transport=api, coalesce=Coalesce(ttl=LONG))
        client.send(client.build_request("POST", self.server.url, headers=KEY), stream=True)
        gc.collect()
        until(lambda: client.coalesce.table.stats().completed == 1)

    def test_leaving_the_loop_releases_the_connection(self):
        self.answer(b"1\n", b"2\n")
        with once_httpx.Client(limits=httpx.Limits(max_connections=1), timeout=PATIENCE, trust_env=False) as client:
            for prompt in "12":
                response = client.send(client.build_request("POST", self.server.url, json=prompt), stream=True)
                self.assertEqual(next(response.iter_lines()), prompt)

    def test_consecutive_tasks_get_new_streams(self):
        async def ask(client, answers):
            response = await client.send(client.build_request("POST", self.server.url), stream=True)
            async for line in response.aiter_lines():
                answers.append(line)
                break

        async def main():
            answers = []
            limits = httpx.Limits(max_connections=1)
            async with once_httpx.AsyncClient(limits=limits, timeout=PATIENCE, trust_env=False) as client:
                await ask(client, answers)
                for _ in range(3):
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(ask, client, answers)
            return answers

        for backend in "asyncio", "trio":
            self.answer(b"1\n", b"2\n", b"3\n", b"4\n")
            self.assertEqual(anyio.run(main, backend=backend), ["1", "2", "3", "4"])

    def test_task_joins_a_stream_whose_reader_has_paused(self):
        async def ask(client, bodies, answers):
            response = await client.send(client.build_request("POST", self.server.url), stream=True)
            bodies.append(response.aiter_raw())
            answers.append(await bodies[-1].__anext__())

        async def main():
            bodies = []
            answers = []
            async with once_httpx.AsyncClient(timeout=PATIENCE, trust_env=False) as client:
                for clock in nullcontext(), nullcontext(), after_idle_timeout():
                    with clock:
                        async with anyio.create_task_group() as tasks:
                            tasks.start_soon(ask, client, bodies, answers)
            return answers

        self.answer(b"1", b"2", b"3")
        self.assertEqual(anyio.run(main), [b"1", b"1", b"2"])
