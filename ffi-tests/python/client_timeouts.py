"""A POST belongs to all of its callers: it survives one caller's timeout, and ends with the last caller."""

import socket
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from unittest import mock

import anyio
import httpx
import requests
from http_clients import PATIENCE

import onceflight.httpx
import onceflight.requests
from onceflight._client.shared import SharedRequest
from onceflight.client import Coalesce, known

HEAD = b"HTTP/1.1 201 Created\r\ncontent-type: text/plain\r\ntransfer-encoding: chunked\r\n\r\n"
WHOLE = HEAD + b"3\r\ngre\r\n2\r\nen\r\n0\r\n\r\n"
BEGINNINGS = (0, 20, len(HEAD) + 8)  # of it, before the server is silent: nothing, a part of the head, a word
HASTY = 0.05


class Case(unittest.TestCase):
    def setUp(self):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.listener.close)
        self.listener.settimeout(PATIENCE / 2)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.pool = ThreadPoolExecutor(3)
        self.addCleanup(self.pool.shutdown)
        for module in ("detached", "sockets"):  # so they soon see that nobody waits
            self.addCleanup((patch := mock.patch(f"onceflight._client.{module}.POLL_INTERVAL", HASTY)).stop)
            patch.start()

    def accept(self, beginning):
        connection = self.listener.accept()[0]
        self.addCleanup(connection.close)
        connection.settimeout(PATIENCE / 2)
        while not connection.recv(1000).endswith(b"\r\n\r\n"):
            pass
        connection.sendall(WHOLE[:beginning])
        return connection

    def assert_closed(self, connection):
        try:
            self.assertEqual(connection.recv(1), b"")
        except ConnectionResetError:
            pass

    def time_passes_with_a_follower(self):
        """So the first caller's time isn't up before the second one waits, however slow the machine is."""
        extend_wait = SharedRequest.extend_wait
        return mock.patch.object(
            SharedRequest,
            "extend_wait",
            lambda shared, until: not (shared.has_left or shared.followers()) or extend_wait(shared, until),
        )


class Threads(Case):
    def clients(self):
        """Each with its Coalesce, and what makes a timeout for reading."""
        client, coalesce = onceflight.httpx.Client(trust_env=False), Coalesce()
        session = onceflight.requests.Session(coalesce)
        session.trust_env = False
        with client, session:
            yield client, client.coalesce, lambda seconds: httpx.Timeout(PATIENCE, read=seconds)
            yield session, coalesce, lambda seconds: (PATIENCE, seconds)

    def give_up(self, caller):
        with self.assertRaises((httpx.ReadTimeout, requests.RequestException)) as caught:
            caller.result(PATIENCE / 2)
        return caught.exception

    def test_timeout_affects_only_its_caller(self):
        for beginning in BEGINNINGS:
            for client, _, timeout in self.clients():
                with self.subTest(client=client, beginning=beginning), self.time_passes_with_a_follower():
                    hasty = self.pool.submit(client.post, self.url, timeout=timeout(HASTY))
                    connection = self.accept(beginning)
                    patient = self.pool.submit(client.post, self.url, timeout=timeout(PATIENCE))
                    error = self.give_up(hasty)
                    self.assertTrue(beginning > len(HEAD) or known(error).sent)
                    connection.sendall(WHOLE[beginning:])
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

    def test_after_a_timeout_in_the_handshake_the_follower_connects(self):
        url = self.url.replace("http:", "https:")
        for client, _, _ in self.clients():
            with self.subTest(client=client), self.error_waits_for_a_follower():
                hasty = self.pool.submit(client.post, url, timeout=10 * HASTY)
                with self.listener.accept()[0]:
                    patient = self.pool.submit(client.post, url, timeout=PATIENCE)
                    self.assertFalse(known(hasty.exception(PATIENCE)).sent)
                self.listener.accept()[0].close()
                self.assertNotIn("Timeout", type(patient.exception(PATIENCE)).__name__)

    def test_after_a_timeout_for_the_pool_the_follower_sends(self):
        limits = httpx.Limits(max_connections=1)
        with onceflight.httpx.Client(trust_env=False, limits=limits, timeout=PATIENCE) as client:
            other = self.pool.submit(client.post, self.url + "/other")
            busy = self.accept(0)
            with self.error_waits_for_a_follower():
                hasty = self.pool.submit(client.post, self.url, timeout=httpx.Timeout(PATIENCE, pool=HASTY))
                while client.coalesce.table.stats().leads < 2:
                    time.sleep(0.001)
                patient = self.pool.submit(client.post, self.url)
                self.assertIsInstance(hasty.exception(PATIENCE), httpx.PoolTimeout)
            busy.close()
            other.exception(PATIENCE)
            self.accept(len(WHOLE))
            self.assertEqual(patient.result().content, b"green")

    def test_retries_may_be_set_as_a_number(self):
        with onceflight.requests.Session() as session:
            session.trust_env = False
            session.get_adapter(self.url).max_retries = 3
            asked = self.pool.submit(session.post, self.url, timeout=PATIENCE)
            self.accept(len(WHOLE))
            self.assertEqual(asked.result().content, b"green")

    def test_the_request_ends_with_its_last_caller(self):
        for beginning, count in product(BEGINNINGS, (1, 2)):
            for client, _, timeout in self.clients():
                ask = partial(self.pool.submit, client.post, self.url)
                with self.subTest(client=client, beginning=beginning, count=count):
                    with self.time_passes_with_a_follower() if count > 1 else mock.patch.dict({}):
                        callers = [ask(timeout=timeout(HASTY))]
                        connection = self.accept(beginning)
                        while count > 1 and not callers[0].done():  # until one has waited as that time ends
                            callers.append(ask(timeout=timeout(4 * HASTY)))
                            self.give_up(callers[-1])
                        self.give_up(callers[0])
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
        with onceflight.httpx.Client(trust_env=False, timeout=PATIENCE) as client:
            extensions = {"trace": lambda event, _: events.append(event)}
            asked = self.pool.submit(client.post, self.url, extensions=extensions)
            self.accept(len(WHOLE))
            self.assertIs(asked.result().request.extensions["trace"], extensions["trace"])
        self.assertIn("connection.connect_tcp.complete", events)


class Tasks(Case):
    def run_each(self, main):
        for backend, beginning in product(("asyncio", "trio"), BEGINNINGS):

            async def with_a_client():
                async with onceflight.httpx.AsyncClient(trust_env=False, timeout=PATIENCE) as client:
                    with anyio.fail_after(PATIENCE):
                        async with anyio.create_task_group() as tasks:
                            await main(client, tasks, beginning)

            with self.subTest(backend=backend, beginning=beginning):
                anyio.run(with_a_client, backend=backend)

    def start(self, client, tasks, **arguments):
        """Returns the scope that cancels a caller, and a list that gets its outcome."""
        scope, had = anyio.CancelScope(), []

        async def ask():
            with scope:
                try:
                    return had.append((await client.post(self.url, **arguments)).content)
                except httpx.ReadTimeout:
                    return had.append("timeout")
            had.append("cancelled")

        tasks.start_soon(ask)
        return scope, had

    async def until(self, condition):
        while not condition():
            await anyio.sleep(0.001)

    def test_request_continues_after_a_task_is_cancelled(self):
        async def main(client, tasks, beginning):
            scope, first = self.start(client, tasks)
            connection = await anyio.to_thread.run_sync(self.accept, beginning)
            _, second = self.start(client, tasks)
            await self.until(lambda: client.coalesce.table.stats().waiting)
            scope.cancel()
            await self.until(lambda: first)
            connection.sendall(WHOLE[beginning:])
            await self.until(lambda: second)
            self.assertEqual(first + second, ["cancelled", b"green"])

        self.run_each(main)

    def test_timeout_affects_only_its_task(self):
        extend_wait = SharedRequest.extend_wait

        async def main(client, tasks, beginning):
            def once_it_is_followed(shared, until):
                while not shared.followers() and not shared.is_over:
                    time.sleep(0.001)
                return extend_wait(shared, until)

            async def follow():
                async with onceflight.httpx.AsyncClient(coalesce=client.coalesce, timeout=PATIENCE) as other:
                    other._number = client._number
                    return (await other.post(self.url)).content

            def serve_and_follow():  # on threads, since the loop stands still until somebody follows
                return self.accept(beginning), self.pool.submit(anyio.run, follow)

            with mock.patch.object(SharedRequest, "extend_wait", once_it_is_followed):
                served = self.pool.submit(serve_and_follow)
                _, first = self.start(client, tasks, timeout=httpx.Timeout(PATIENCE, read=HASTY))
                await self.until(lambda: first and served.done())
                connection, second = served.result()
                connection.sendall(WHOLE[beginning:])
                await self.until(second.done)
            self.assertEqual([*first, second.result()], ["timeout", b"green"])

        self.run_each(main)

    def test_the_request_ends_with_its_last_task(self):
        async def main(client, tasks, beginning):
            for count in (1, 2):
                callers = [self.start(client, tasks)]
                connection = await anyio.to_thread.run_sync(self.accept, beginning)
                callers += [self.start(client, tasks) for _ in range(count - 1)]
                await self.until(lambda: client.coalesce.table.stats().waiting == count - 1)
                for scope, had in callers:
                    scope.cancel()
                    await self.until(lambda: had)
                await anyio.to_thread.run_sync(self.assert_closed, connection)

        self.run_each(main)


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
