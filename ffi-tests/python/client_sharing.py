"""Tests which requests of the HTTP clients share a response, and how long a follower waits for it."""

import contextvars
import queue
import threading
import time
import unittest
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count, product
from unittest import mock

import trio
from client_cases import PATIENCE, Case, Requests, Server, merging
from http_clients import ALL, KEYED, LONG, OurAsyncHttpx, OurHttpx, OurRequests, vectors
from httpx_library import once_httpx

from onceflight._client.policy import MAX_SCOPES, Writes
from onceflight._client.responses import ResponseData
from onceflight._client_options import ForVisitors
from onceflight.client import Coalesce, caller, wish


def wait_for_one(callers, seconds):
    return next(futures.as_completed(callers, seconds)).result()


class Adapters(Case):
    """The tests whose result depends on the HTTP library, or on whether callers are threads or tasks."""

    def setUp(self):
        super().setUp()
        self.pool = ThreadPoolExecutor(3)
        self.addCleanup(self.pool.shutdown)

    def coalesce_of(self, client):
        return super().coalesce_of(client) if isinstance(client, Requests) else client.client.coalesce

    def until(self, condition):
        deadline = time.monotonic() + PATIENCE
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.001)

    def test_duplicate_joins_a_running_post_despite_another_write(self):
        client = self.client()
        pay = ("POST", self.server.url + "/pay")
        callers = [self.pool.submit(client.send, *pay, content=b"100")]
        self.server.wait_for(1)
        other = self.pool.submit(client.send, "POST", self.server.url + "/log", content=b"click")
        self.server.wait_for(2)
        callers.append(self.pool.submit(client.send, *pay, content=b"100"))
        self.until(lambda: self.coalesce_of(client).table.stats().waiting)
        for _ in range(2):
            self.server.respond(201, b"done")
        self.assertEqual([each.result().content for each in (*callers, other)], [b"done"] * 3)
        self.assertEqual(len(self.server.received), 2)

    def test_multipart_boundary_does_not_affect_identity(self):
        client = self.client(mutation_ttl=LONG)
        self.server.respond(201, b"kept")
        for _ in range(2):
            response = client.send("POST", self.server.url, files={"photo": ("cat.png", b"meow")})
            self.assertEqual(response.content, b"kept")

    def test_explicit_wait_limits_a_duplicate_post(self):
        client = self.client(wait=0.1)
        callers = [self.pool.submit(client.send, "POST", self.server.url, content=b"100") for _ in range(2)]
        with self.assertRaises(client.timeout_errors):
            wait_for_one(callers, PATIENCE)
        self.server.respond(201, b"paid")
        futures.wait(callers)  # Both requests must end before the client is closed.


class Rules(Adapters):
    """The tests of code that all clients share."""

    def test_headers_affect_identity_as_the_vectors_specify(self):
        client = self.client(mutation_ttl=LONG)
        for (kind, name), extra in product(vectors("one", "two"), ({}, KEYED)):
            url = f"{self.server.url}/{name}/{len(extra)}"
            self.server.respond(201, b"1")
            client.send("POST", url, content=b"100", headers={name: "1", **extra})
            if kind == "two":
                self.server.respond(201, b"2")
            second = client.send("POST", url, content=b"100", headers={name: "2", **extra})
            self.assertEqual(second.content, b"1" if kind == "one" else b"2", (name, extra))

    def test_writes_invalidate_as_the_vectors_specify(self):
        for _, *sent in vectors("requests"):
            client, received = self.client(ttl=LONG, mutation_ttl=LONG), {}
            for number, request in enumerate(sent):
                if not request.startswith("="):
                    self.server.respond(200, b"%d" % number)
                    received[request] = b"%d" % number
                request = request.lstrip("=")
                method, path, body = request.split(":", 2)
                response = client.send(method, self.server.url + path, content=body.encode())
                self.assertEqual(response.content, received[request], (sent, number))

    def test_read_does_not_join_one_from_before_a_write(self):
        query = {"json": {"query": "{things}"}}
        for method, path, options, arguments in (
            ("GET", "/things", {}, {}),
            ("POST", "/graphql", {}, query),
            ("POST", "/search", {"reads": True}, query),
        ):

            def read(*request, options=options, arguments=arguments):
                with wish(**options):
                    return client.send(*request, **arguments)

            client, count = self.client(), len(self.server.received)
            requests = [self.pool.submit(read, method, self.server.url + path)]
            self.server.wait_for(count + 1)
            requests.append(self.pool.submit(client.send, "POST", self.server.url + "/add", content=b"tea"))
            self.server.wait_for(count + 2)
            requests.append(self.pool.submit(read, method, self.server.url + path))
            self.server.wait_for(count + 3)
            for _ in requests:
                self.server.respond()
            for request in requests:
                request.result()

    def test_consecutive_equal_writes_merge_only_for_a_known_visitor(self):
        with mock.patch("onceflight.client.DOUBLE_CLICK", ForVisitors(LONG)):
            client = self.client()
        tap = partial(client.send, "POST", self.server.url, content=b"+1")
        for number in range(4):
            self.server.respond(201, b"%d" % number)
        received = [self.as_user(user, tap).content for user in (None, None, None, "ada", "ada")]
        self.assertEqual(received, [b"0", b"1", b"2", b"3", b"3"])

    def test_identical_writes_of_two_users_are_both_sent(self):
        client = self.client(mutation_ttl=LONG)

        def add_to_cart(user):
            caller.set(user)
            return client.send("POST", self.server.url + "/carts", content=b"tea").content

        for user in ("ada", "bob"):
            self.server.respond(201, user.encode())
            for _ in range(2 if user == "bob" else 1):
                self.assertEqual(contextvars.copy_context().run(add_to_cart, user), user.encode())
        self.assertEqual(len(self.server.received), 2)

    def test_duplicate_is_replayed_after_other_users_write(self):
        """Users may be identified by `caller` or by their credentials. Neither may cause a second payment."""
        for headers, people in (({}, ("ada", "bob", "ada")), ({"Authorization": "%s"}, (None,) * 3)):
            client, count = self.client(mutation_ttl=LONG), len(self.server.received)
            for number in range(2):
                self.server.respond(201, b"%d" % number)
            received = []
            for user, principal in zip(("ada", "bob", "ada"), people):
                sent = {name: value % user for name, value in headers.items()}
                pay = partial(client.send, "POST", self.server.url, content=user.encode(), headers=sent)
                received.append(self.as_user(principal, pay).content)
            self.assertEqual(received, [b"0", b"1", b"0"])
            self.assertEqual(len(self.server.received) - count, 2)

    def as_user(self, user, send):
        def run():
            caller.set(user)
            return send()

        return contextvars.copy_context().run(run)

    def test_write_invalidates_a_read_with_an_explicit_key(self):
        client = self.client()
        for report in (b"1 order", b"2 orders"):
            self.server.respond(200, report)
            with wish(key="report", ttl=LONG):
                for _ in range(2):
                    self.assertEqual(client.send("GET", self.server.url).content, report)
            self.server.respond(201)
            client.send("POST", self.server.url, content=b"tea")

    def test_the_log_has_no_credentials(self):
        client = self.client()
        with (
            mock.patch("onceflight._table.waits.CHECK_INTERVAL", 0.01),
            mock.patch("onceflight._table.waits.LOG_AFTER", 0.02),
        ):
            pay = partial(client.send, "POST", self.server.url, headers={"Authorization": "secret"})
            with self.assertLogs("onceflight") as logs:
                callers = [self.pool.submit(self.as_user, "secret", pay) for _ in range(2)]
                self.until(lambda: logs.output)
            self.server.respond()
            for each in callers:
                each.result()
        self.assertIn("POST 127.0.0.1", logs.output[0])
        self.assertNotIn("secret", logs.output[0])

    def test_follower_of_a_read_sends_its_own_after_wait(self):
        client = self.client(wait=0.1)
        slow = self.pool.submit(client.send, "GET", self.server.url)
        self.server.wait_for(1)
        other = self.pool.submit(client.send, "GET", self.server.url)
        self.server.wait_for(2)
        for _ in range(2):
            self.server.respond(200, b"42 pages")
        self.assertEqual([slow.result().content, other.result().content], [b"42 pages"] * 2)

    def test_duplicate_post_waits_as_long_as_the_leader(self):
        """The default `wait` must neither time a duplicate out nor make it send a second payment."""
        with mock.patch("onceflight._client.attempts.WAIT", 0.1):
            client = self.client(wait=0.1)
            callers = [self.pool.submit(client.send, "POST", self.server.url, content=b"100") for _ in range(2)]
            self.until(lambda: self.coalesce_of(client).table.stats().waiting)
            with self.assertRaises(futures.TimeoutError):
                wait_for_one(callers, 0.5)
            self.server.respond(201, b"paid")
            self.assertEqual([each.result().content for each in callers], [b"paid"] * 2)
        self.assertEqual(len(self.server.received), 1)

    def test_follower_does_not_time_out_while_data_arrives(self):
        """The body takes 1.6 times the timeout. A stalled machine can delay one chunk beyond that timeout, so the test
        then tries a longer one. A follower that ignores the arriving data times out with all of them."""
        for timeout in (1, 4, 16):
            client, chunks, count = self.client(), queue.Queue(), len(self.server.received)
            self.server.respond(200, chunks)
            first = self.pool.submit(client.send, "GET", self.server.url, timeout=PATIENCE)
            self.server.wait_for(count + 1)
            second = self.pool.submit(client.send, "GET", self.server.url, timeout=timeout)
            self.until(lambda: self.coalesce_of(client).table.stats().waiting or second.done())
            for _ in range(8):
                chunks.put(b"page ")
                time.sleep(timeout / 5)
            chunks.put(b"")
            self.assertEqual(first.result().content, b"page " * 8)
            if not isinstance(second.exception(), client.timeout_errors):
                break
        self.assertEqual((second.result().content, len(self.server.received)), (b"page " * 8, count + 1))


class OverHttpx(Rules, unittest.TestCase):
    kind = OurHttpx


class OverAsyncHttpx(Rules if ALL else Adapters, unittest.TestCase):
    kind = OurAsyncHttpx


class OverRequests(Rules if ALL else Adapters, unittest.TestCase):
    kind = OurRequests


class Races(unittest.TestCase):
    def test_duplicates_share_one_request_after_an_invalidation(self):
        """A caller that finds an outdated response must not invalidate the request that the other has just started."""
        server = Server()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        client = once_httpx.Client(timeout=PATIENCE, coalesce=Coalesce(mutation_ttl=LONG))
        self.addCleanup(client.close)
        for body in (b"tea", b"coffee"):
            server.respond(201, b"old")
            client.post(server.url, content=body)
        arrivals, both = count(), threading.Barrier(2)
        unpack = ResponseData.unpack

        def find_old(status, data):
            reply = unpack(status, data)
            if reply.body == b"old":
                both.wait(PATIENCE)
                if next(arrivals) == 1:
                    server.wait_for(3)
            return reply

        with mock.patch.object(ResponseData, "unpack", find_old), ThreadPoolExecutor(2) as pool:
            callers = [pool.submit(client.post, server.url, content=b"tea") for _ in range(2)]
            while not client.coalesce.table.stats().waiting and len(server.received) < 4:
                time.sleep(0.001)
            for body in (b"new", b"paid twice"):
                server.respond(201, body)
            self.assertEqual([each.result().content for each in callers], [b"new"] * 2)

    def test_write_to_another_host_invalidates_nothing(self):
        writes = Writes()
        generations = writes.generation((b"shop", b"ada")), writes.generation((b"shop", b"ada"), b"pay")
        for number in range(MAX_SCOPES // 2 - 2):
            writes.record_write((b"%d" % number, b"ada"), b"pay")
        self.assertEqual(
            (writes.generation((b"shop", b"ada")), writes.generation((b"shop", b"ada"), b"pay")), generations
        )
        for number in range(MAX_SCOPES):
            writes.record_write((b"%d" % number, b"ada"), b"pay")
        self.assertNotIn(writes.generation((b"shop", b"ada"), b"pay"), generations)


class Trio(unittest.TestCase):
    def test_identical_requests_are_sent_once(self):
        """There are more callers than Trio has threads, and the leader may need a thread to resolve the host."""
        server = Server()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        received = []

        async def post(client):
            received.append((await client.post(server.url.replace("127.0.0.1", "localhost"))).content)

        async def main():
            async with (
                once_httpx.AsyncClient(coalesce=merging(), timeout=PATIENCE) as client,
                trio.open_nursery() as nursery,
            ):
                for _ in range(50):
                    nursery.start_soon(post, client)
                while client.coalesce.table.stats().waiting < 49:
                    await trio.sleep(0.001)
                server.respond(201, b"paid")

        trio.run(main)
        self.assertEqual(received, [b"paid"] * 50)
        self.assertEqual(len(server.received), 1)
