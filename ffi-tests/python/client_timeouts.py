"""Tests that a shared POST survives one caller's timeout, and is aborted when its last caller leaves."""

import socket
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import product
from unittest import mock

import anyio
import requests
from client_cases import PATIENCE, merging
from httpx_library import httpx, once_httpx

import onceflight.requests
from onceflight._client.shared import SharedRequest
from onceflight.client import known

HEAD = b"HTTP/1.1 201 Created\r\ncontent-type: text/plain\r\ntransfer-encoding: chunked\r\n\r\n"
RESPONSE = HEAD + b"3\r\ngre\r\n2\r\nen\r\n0\r\n\r\n"
# These are the numbers of bytes that the server sends before it stalls: none, part of the head, and one chunk.
PREFIX_LENGTHS = (0, 20, len(HEAD) + 8)
SHORT_TIMEOUT = 0.05


class Case(unittest.TestCase):
    def setUp(self):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.listener.close)
        self.listener.settimeout(PATIENCE / 2)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.pool = ThreadPoolExecutor(3)
        self.addCleanup(self.pool.shutdown)
        # A short interval lets the client notice quickly that no caller is left.
        for module in ("detached", "sockets"):
            self.addCleanup((patch := mock.patch(f"onceflight._client.{module}.POLL_INTERVAL", SHORT_TIMEOUT)).stop)
            patch.start()

    def accept(self, prefix_len):
        connection = self.listener.accept()[0]
        self.addCleanup(connection.close)
        connection.settimeout(PATIENCE / 2)
        while not connection.recv(1000).endswith(b"\r\n\r\n"):
            pass
        connection.sendall(RESPONSE[:prefix_len])
        return connection

    def assert_closed(self, connection):
        try:
            self.assertEqual(connection.recv(1), b"")
        except ConnectionResetError:
            pass

    def timeout_waits_for_a_follower(self):
        """Delays the leader's timeout until a follower is waiting, however slow the machine is."""
        extend_wait = SharedRequest.extend_wait
        return mock.patch.object(
            SharedRequest,
            "extend_wait",
            lambda shared, until: not (shared.has_left or shared.followers()) or extend_wait(shared, until),
        )


class Threads(Case):
    def clients(self):
        """Yields each client with its `Coalesce` and a function that builds a read timeout."""
        client, coalesce = once_httpx.Client(coalesce=merging(), trust_env=False), merging()
        session = onceflight.requests.Session(coalesce)
        session.trust_env = False
        with client, session:
            yield client, client.coalesce, lambda seconds: httpx.Timeout(PATIENCE, read=seconds)
            yield session, coalesce, lambda seconds: (PATIENCE, seconds)

    def assert_times_out(self, caller):
        with self.assertRaises((httpx.ReadTimeout, requests.RequestException)) as caught:
            caller.result(PATIENCE / 2)
        return caught.exception

    def test_timeout_affects_only_its_caller(self):
        for prefix_len in PREFIX_LENGTHS:
            for client, _, timeout in self.clients():
                with self.subTest(client=client, prefix_len=prefix_len), self.timeout_waits_for_a_follower():
                    impatient = self.pool.submit(client.post, self.url, timeout=timeout(SHORT_TIMEOUT))
                    connection = self.accept(prefix_len)
                    patient = self.pool.submit(client.post, self.url, timeout=timeout(PATIENCE))
                    error = self.assert_times_out(impatient)
                    self.assertTrue(prefix_len > len(HEAD) or known(error).sent)
                    connection.sendall(RESPONSE[prefix_len:])
                    self.assertEqual(patient.result().content, b"green")

    def error_waits_for_a_follower(self):
        end = SharedRequest.end

        def once_it_is_followed(shared, error=None, is_whole=False):
            while first and error is not None and not shared.followers():
                time.sleep(0.001)
            first.clear()
            end(shared, error, is_whole)

        first = [True]
        return mock.patch.object(SharedRequest, "end", once_it_is_followed)

    def test_follower_connects_after_the_leaders_handshake_times_out(self):
        url = self.url.replace("http:", "https:")
        for client, _, _ in self.clients():
            with self.subTest(client=client), self.error_waits_for_a_follower():
                impatient = self.pool.submit(client.post, url, timeout=10 * SHORT_TIMEOUT)
                with self.listener.accept()[0]:
                    patient = self.pool.submit(client.post, url, timeout=PATIENCE)
                    self.assertFalse(known(impatient.exception(PATIENCE)).sent)
                self.listener.accept()[0].close()
                self.assertNotIn("Timeout", type(patient.exception(PATIENCE)).__name__)

    def test_follower_sends_after_the_leaders_pool_timeout(self):
        limits = httpx.Limits(max_connections=1)
        with once_httpx.Client(coalesce=merging(), trust_env=False, limits=limits, timeout=PATIENCE) as client:
            other = self.pool.submit(client.post, self.url + "/other")
            busy = self.accept(0)
            with self.error_waits_for_a_follower():
                impatient = self.pool.submit(client.post, self.url, timeout=httpx.Timeout(PATIENCE, pool=SHORT_TIMEOUT))
                while client.coalesce.table.stats().leads < 2:
                    time.sleep(0.001)
                patient = self.pool.submit(client.post, self.url)
                self.assertIsInstance(impatient.exception(PATIENCE), httpx.PoolTimeout)
            busy.close()
            other.exception(PATIENCE)
            self.accept(len(RESPONSE))
            self.assertEqual(patient.result().content, b"green")

    def test_retries_may_be_set_as_a_number(self):
        with onceflight.requests.Session(merging()) as session:
            session.trust_env = False
            session.get_adapter(self.url).max_retries = 3
            future = self.pool.submit(session.post, self.url, timeout=PATIENCE)
            self.accept(len(RESPONSE))
            self.assertEqual(future.result().content, b"green")

    @contextmanager
    def timeout_needs_a_follower(self, is_needed):
        """Delays the leader's timeout until it coincides with a follower. Yields a function that says whether that has
        yet to happen.

        The leader's future cannot say so, because it completes later. A request that was sent in the meantime would
        become the leader of a second connection.
        """
        extend_wait = SharedRequest.extend_wait
        lock = threading.Lock()

        def delayed(shared, until):
            nonlocal is_needed
            with lock:
                is_needed = is_needed and not (time.monotonic() >= until and shared.followers())
                return is_needed or extend_wait(shared, until)

        def needs_follower():
            with lock:
                return is_needed

        with mock.patch.object(SharedRequest, "extend_wait", delayed):
            yield needs_follower

    def test_the_request_ends_with_its_last_caller(self):
        for prefix_len, count in product(PREFIX_LENGTHS, (1, 2)):
            for client, _, timeout in self.clients():
                post = partial(self.pool.submit, client.post, self.url)
                with self.subTest(client=client, prefix_len=prefix_len, count=count):
                    with self.timeout_needs_a_follower(count > 1) as needs_follower:
                        leader = post(timeout=timeout(SHORT_TIMEOUT))
                        connection = self.accept(prefix_len)
                        while needs_follower():
                            self.assert_times_out(post(timeout=timeout(4 * SHORT_TIMEOUT)))
                        self.assert_times_out(leader)
                    self.assert_closed(connection)

    def test_closed_stream_without_timeout_ends_immediately(self):
        for client, _, _ in self.clients():
            if isinstance(client, requests.Session):
                opened = self.pool.submit(client.post, self.url, stream=True)
            else:
                opened = self.pool.submit(
                    client.send, client.build_request("POST", self.url, timeout=None), stream=True
                )
            connection = self.accept(len(HEAD))
            opened.result().close()
            self.assert_closed(connection)

    def test_user_trace_callback_is_called(self):
        events = []
        with once_httpx.Client(coalesce=merging(), trust_env=False, timeout=PATIENCE) as client:
            extensions = {"trace": lambda event, _: events.append(event)}
            future = self.pool.submit(client.post, self.url, extensions=extensions)
            self.accept(len(RESPONSE))
            self.assertIs(future.result().request.extensions["trace"], extensions["trace"])
        self.assertIn("connection.connect_tcp.complete", events)


class Tasks(Case):
    def run_each(self, main):
        for backend, prefix_len in product(("asyncio", "trio"), PREFIX_LENGTHS):

            async def with_a_client():
                async with once_httpx.AsyncClient(coalesce=merging(), trust_env=False, timeout=PATIENCE) as client:
                    with anyio.fail_after(PATIENCE):
                        async with anyio.create_task_group() as tasks:
                            await main(client, tasks, prefix_len)

            with self.subTest(backend=backend, prefix_len=prefix_len):
                anyio.run(with_a_client, backend=backend)

    def start(self, client, tasks, **arguments):
        """Starts a caller. Returns its cancel scope and a list that receives its outcome."""
        scope, outcome = anyio.CancelScope(), []

        async def post():
            with scope:
                try:
                    return outcome.append((await client.post(self.url, **arguments)).content)
                except httpx.ReadTimeout:
                    return outcome.append("timeout")
            outcome.append("cancelled")

        tasks.start_soon(post)
        return scope, outcome

    async def until(self, condition):
        while not condition():
            await anyio.sleep(0.001)

    def test_request_continues_after_a_task_is_cancelled(self):
        async def main(client, tasks, prefix_len):
            scope, first = self.start(client, tasks)
            connection = await anyio.to_thread.run_sync(self.accept, prefix_len)
            _, second = self.start(client, tasks)
            await self.until(lambda: client.coalesce.table.stats().waiting)
            scope.cancel()
            await self.until(lambda: first)
            connection.sendall(RESPONSE[prefix_len:])
            await self.until(lambda: second)
            self.assertEqual(first + second, ["cancelled", b"green"])

        self.run_each(main)

    def test_timeout_affects_only_its_task(self):
        extend_wait = SharedRequest.extend_wait

        async def main(client, tasks, prefix_len):
            def once_it_is_followed(shared, until):
                while not shared.followers() and not shared.is_settled:
                    time.sleep(0.001)
                return extend_wait(shared, until)

            async def follow():
                async with once_httpx.AsyncClient(coalesce=client.coalesce, timeout=PATIENCE) as other:
                    other._client_id = client._client_id
                    return (await other.post(self.url)).content

            def serve_and_follow():  # This runs on threads, because the event loop is blocked until a follower joins.
                return self.accept(prefix_len), self.pool.submit(anyio.run, follow)

            with mock.patch.object(SharedRequest, "extend_wait", once_it_is_followed):
                served = self.pool.submit(serve_and_follow)
                _, first = self.start(client, tasks, timeout=httpx.Timeout(PATIENCE, read=SHORT_TIMEOUT))
                await self.until(lambda: first and served.done())
                connection, second = served.result()
                connection.sendall(RESPONSE[prefix_len:])
                await self.until(second.done)
            self.assertEqual([*first, second.result()], ["timeout", b"green"])

        self.run_each(main)

    def test_the_request_ends_with_its_last_task(self):
        async def main(client, tasks, prefix_len):
            for count in (1, 2):
                callers = [self.start(client, tasks)]
                connection = await anyio.to_thread.run_sync(self.accept, prefix_len)
                callers += [self.start(client, tasks) for _ in range(count - 1)]
                await self.until(lambda: client.coalesce.table.stats().waiting == count - 1)
                for scope, outcome in callers:
                    scope.cancel()
                    await self.until(lambda: outcome)
                await anyio.to_thread.run_sync(self.assert_closed, connection)

        self.run_each(main)


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
