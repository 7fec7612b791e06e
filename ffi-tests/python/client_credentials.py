"""Tests that a private response doesn't reach another user, nor one for which an inner transport adds a credential."""

import asyncio
import contextvars
import queue
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import requests
from client_cases import PATIENCE, Server
from httpx_library import httpx, once_httpx

import onceflight.requests
from onceflight.client import Coalesce, caller, wish

LONG = 3600
token = contextvars.ContextVar("token")


def add_token(request):
    if token.get():
        request.headers["Authorization"] = token.get()


class TokenTransport(httpx.HTTPTransport):
    def handle_request(self, request):
        add_token(request)
        return super().handle_request(request)


class AsyncTokenTransport(httpx.AsyncHTTPTransport):
    async def handle_async_request(self, request):
        add_token(request)
        return await super().handle_async_request(request)


class CopyingTransport(httpx.HTTPTransport):
    def handle_request(self, request):
        copy = httpx.Request(request.method, request.url, headers=request.headers)
        add_token(copy)
        return super().handle_request(copy)


class TokenAdapter(onceflight.requests.Adapter):
    def add_headers(self, request, **arguments):
        add_token(request)


class AddedCredential:
    """A mixin for a TestCase whose ``connect`` returns a function that sends a request."""

    def setUp(self):
        self.server = Server()
        self.addCleanup(self.server.server_close)
        self.addCleanup(self.server.shutdown)
        self.pool = ThreadPoolExecutor(4)
        self.addCleanup(self.pool.shutdown)

    def start(self, **options):
        self.coalesce = Coalesce(**options)
        self.send = self.connect()

    def get(self, user, *, is_known=True, has_token=True, method="GET", key=None):
        def send():
            caller.set(user if is_known else None)
            token.set(user if has_token else None)
            with nullcontext() if key is None else wish(key=key):
                return self.send(method, self.server.url).text

        return contextvars.Context().run(send)

    def respond(self, *bodies, **headers):
        """Queues these responses, and one more for a request that should not have been sent."""
        for body in *bodies, "unexpected":
            self.server.respond(200, body.encode(), **headers)

    def wait_for_followers(self, count):
        deadline = time.monotonic() + PATIENCE
        while self.coalesce.table.stats().waiting != count:
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.001)

    def get_concurrently(self, leader, *followers, **arguments):
        calls = [self.pool.submit(self.get, leader, **arguments)]
        self.server.wait_for(1)
        calls += [self.pool.submit(self.get, user, **arguments) for user in followers]
        self.wait_for_followers(len(followers))
        return calls

    def test_concurrent_read_is_shared_only_with_the_same_caller(self):
        self.start()
        calls = self.get_concurrently("ada", "ada", "bob", "bob")
        with self.assertLogs("onceflight", "WARNING") as logs:
            self.server.respond(200, b"Ada", cache_control="no-store")
            self.assertEqual([call.result() for call in calls[:2]], ["Ada", "Ada"])
            self.assertEqual(self.server.wait_for(2)[1][2]["Authorization"], "bob")
            self.wait_for_followers(1)
            self.respond("Bob", cache_control="no-store")
            self.assertEqual([call.result() for call in calls[2:]], ["Bob", "Bob"])
        self.assertEqual(len(logs.output), 1)

    def test_unknown_users_share_nothing(self):
        self.start(ttl=LONG)
        calls = self.get_concurrently("ada", "bob", is_known=False)
        self.respond("Ada", "Bob", "Eve", cache_control="private")
        self.assertEqual([call.result() for call in calls], ["Ada", "Bob"])
        self.assertEqual(self.get("eve", is_known=False), "Eve")

    def test_private_response_is_cached_for_each_caller(self):
        self.start(ttl=LONG)
        self.respond("Ada", "Bob", "Eve", cache_control="max-age=60, Private")
        self.assertEqual([self.get(user) for user in ("ada", "bob", "ada", "bob")], ["Ada", "Bob"] * 2)
        self.assertEqual(self.get("eve", is_known=False), "Eve")

    def test_stale_response_is_not_served_to_another_caller(self):
        self.start(ttl=0.001, stale_for=LONG)
        self.respond("Ada", "Bob", cache_control="private")
        self.assertEqual(self.get("ada"), "Ada")
        time.sleep(0.02)  # A longer delay changes nothing.
        self.assertEqual(self.get("bob"), "Bob")

    def test_unmarked_response_is_restricted_if_a_credential_was_added(self):
        self.start(ttl=LONG)
        self.respond("Ada", "Bob")
        self.assertEqual([self.get(user) for user in ("ada", "bob", "ada")], ["Ada", "Bob", "Ada"])

    def test_unmarked_response_is_shared_if_no_credential_was_added(self):
        self.start(ttl=LONG)
        self.respond("rates", vary="Authorization")
        self.assertEqual([self.get(user, has_token=False) for user in ("ada", "bob")], ["rates"] * 2)

    def test_private_response_is_restricted_if_no_credential_was_added(self):
        self.start(ttl=LONG)
        self.respond("Ada", "Bob", "a script", cache_control="private")
        self.assertEqual([self.get(user, has_token=False) for user in ("ada", "bob", "ada")], ["Ada", "Bob", "Ada"])
        self.assertEqual([self.get(None), self.get(None)], ["a script"] * 2)

    def check_unknown_users_get_their_own_code(self, cache_control):
        calls = self.get_concurrently(None, None)
        self.respond("1", "2", cache_control=cache_control)
        self.assertEqual([call.result() for call in calls], ["1", "2"])

    def test_unknown_users_share_no_private_response_without_a_ttl(self):
        self.start()
        self.check_unknown_users_get_their_own_code("private")

    def test_unknown_users_share_no_one_time_code_with_a_ttl(self):
        self.start(ttl=LONG)
        self.check_unknown_users_get_their_own_code("no-store")

    def test_explicit_key_is_shared(self):
        self.start(ttl=LONG)
        self.respond("report", cache_control="private")
        self.assertEqual([self.get(user, key="report") for user in ("ada", "bob")], ["report"] * 2)

    def test_concurrent_writes_are_merged_on_request(self):
        self.start(merge_writes=True)
        calls = self.get_concurrently("ada", "ada", is_known=False, method="POST")
        self.respond("paid", cache_control="no-store")
        self.assertEqual([call.result() for call in calls], ["paid"] * 2)


class OverHttpx(AddedCredential, unittest.TestCase):
    transport = TokenTransport

    def connect(self):
        self.client = once_httpx.Client(transport=self.transport(), coalesce=self.coalesce, timeout=PATIENCE)
        self.addCleanup(self.client.close)
        return self.client.request

    def test_vary_reveals_a_credential_in_a_copy_of_the_request(self):
        self.transport = CopyingTransport
        self.start(ttl=LONG)
        self.respond("Ada", "Bob", cache_control="private", vary="Accept, Authorization")
        self.assertEqual([self.get("ada"), self.get("bob")], ["Ada", "Bob"])

    def test_private_event_stream_is_not_shared(self):
        self.start()

        def subscribe(method, url):
            with self.client.stream("POST", url + "/graphql", json={"query": "subscription { inbox }"}) as response:
                response.read()
                return response

        self.send = subscribe
        calls = self.get_concurrently("ada", "bob")
        for body in b"data: Ada\n\n", b"data: Bob\n\n":
            chunks = queue.Queue()
            chunks.put(body)
            chunks.put(b"")
            self.server.respond(200, chunks, cache_control="private", content_type="text/event-stream")
        self.assertEqual([call.result() for call in calls], ["data: Ada\n\n", "data: Bob\n\n"])


class OverAsyncHttpx(AddedCredential, unittest.TestCase):
    def connect(self):
        # Each request has its own event loop, so no connection may outlive its request.
        transport = AsyncTokenTransport(limits=httpx.Limits(max_keepalive_connections=0))
        client = once_httpx.AsyncClient(transport=transport, coalesce=self.coalesce, timeout=PATIENCE)
        return lambda method, url: asyncio.run(client.request(method, url))


class OverRequests(AddedCredential, unittest.TestCase):
    def connect(self):
        session = requests.Session()
        session.trust_env = False
        session.mount("http://", TokenAdapter(self.coalesce))
        self.addCleanup(session.close)
        return lambda method, url: session.request(method, url, timeout=PATIENCE)


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
