"""Tests streams that a caller leaves before their end, without closing the response."""

import gc
import math
import queue
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from contextvars import Context
from unittest import mock

import anyio
from client_cases import PATIENCE, merging
from client_streams import EVENTS, LONG, StreamCase, until
from httpx_library import httpx, once_httpx

from onceflight._client import fanout, subscriptions
from onceflight.client import Coalesce, wish

KEY = {"Idempotency-Key": "order-7"}


@contextmanager
def after_idle_timeout(times=2):
    def clock():
        return time.monotonic() + times * LONG

    with mock.patch.object(fanout, "monotonic", clock), mock.patch.object(subscriptions, "monotonic", clock):
        yield


class Abandoned(StreamCase, unittest.TestCase):
    def setUp(self):
        super().setUp()
        # A garbage collection must not end a stream unless the test asks for it.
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

    def test_retry_does_not_join_the_stream_that_its_caller_has_left(self):
        for open_stream in self.openers():
            self.answer(b"error", b"ready")
            response, body = open_stream("POST")
            self.assertEqual([next(body), Context().run(self.ask, open_stream)], [b"error", b"error"])
            response.close()
            del response, body
            gc.collect()
            self.assertEqual(Context().run(self.ask, open_stream), b"error")
            self.assertEqual(self.ask(open_stream), b"ready")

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

    def test_stream_with_a_slow_reader_is_not_idle(self):
        for open_stream in self.openers():
            chunks = self.answer(b"1", b"2")
            (_, fast), (_, slow) = open_stream("POST"), open_stream("POST")
            self.assertEqual([next(fast), next(slow)], [b"1", b"1"])
            chunks.put(b"more")
            next(fast)
            with after_idle_timeout():
                next(slow)
                self.assertEqual(Context().run(self.ask, open_stream), b"1")

    def test_reading_a_part_of_a_chunk_is_not_a_pause(self):
        _, by_requests = self.openers()
        self.answer(b"one", b"two")
        raw = by_requests("POST")[0].raw
        self.assertEqual(raw.read(1), b"o")
        with after_idle_timeout():
            self.assertEqual(raw.read(1), b"n")
            self.assertEqual(Context().run(self.ask, by_requests), b"one")

    def test_replays_do_not_keep_a_stream_open_forever(self):
        for open_stream in self.openers():
            self.answer(b"1", b"2")
            answers = []
            for times in 0, 0.6, 1.2, 1.8:
                with after_idle_timeout(times):
                    answers.append(Context().run(self.ask, open_stream))
            self.assertEqual(answers, [b"1", b"1", b"1", b"2"])

    def test_caller_joins_a_stream_that_it_opened_for_another_thread(self):
        for open_stream in self.openers():
            chunks = self.answer(b"1", b"2")
            _, body = open_stream("POST")
            stream = subscriptions._own_readers()[-1].stream
            ThreadPoolExecutor(1).submit(list, body)
            until(lambda stream=stream: stream.buffer.count and stream.producer.advanced_at == math.inf)
            self.assertEqual(self.ask(open_stream), b"1")
            chunks.put(b"")

    def test_only_the_garbage_collector_closes_on_another_thread(self):
        """The collector may run while its thread holds the lock of the connection pool, which closing needs."""
        closers = queue.SimpleQueue()

        class Events(httpx.SyncByteStream):
            def __iter__(self):
                yield b"1"

            def close(self):
                closers.put(threading.current_thread())

        api = httpx.MockTransport(lambda _: httpx.Response(200, headers={"content-type": EVENTS}, stream=Events()))
        client = once_httpx.Client(coalesce=merging(), transport=api)
        for is_read in False, True:
            cycle = [client.send(client.build_request("POST", self.server.url), stream=True).iter_raw()]
            cycle.append(cycle)
            if is_read:
                next(cycle[0])
            del cycle
            gc.collect()
            self.assertIsNot(closers.get(timeout=PATIENCE), threading.current_thread())
        with client.stream("POST", self.server.url) as response:
            next(response.iter_raw())
        self.assertIs(closers.get_nowait(), threading.current_thread())

    def test_stream_that_waits_for_its_server_is_not_idle(self):
        is_waiting = threading.Event()
        may_end = threading.Event()
        self.addCleanup(may_end.set)

        def events():
            yield b"1"
            is_waiting.set()
            may_end.wait(PATIENCE)

        api = mock.Mock(side_effect=lambda _: httpx.Response(200, headers={"content-type": EVENTS}, content=events()))
        client = once_httpx.Client(coalesce=merging(), transport=httpx.MockTransport(api), timeout=PATIENCE)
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
        with once_httpx.Client(
            coalesce=merging(), limits=httpx.Limits(max_connections=1), timeout=PATIENCE, trust_env=False
        ) as client:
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
            async with once_httpx.AsyncClient(
                coalesce=merging(), limits=limits, timeout=PATIENCE, trust_env=False
            ) as client:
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
            async with once_httpx.AsyncClient(coalesce=merging(), timeout=PATIENCE, trust_env=False) as client:
                for clock in nullcontext(), nullcontext(), after_idle_timeout():
                    with clock:
                        async with anyio.create_task_group() as tasks:
                            tasks.start_soon(ask, client, bodies, answers)
            return answers

        self.answer(b"1", b"2", b"3")
        self.assertEqual(anyio.run(main), [b"1", b"1", b"2"])
