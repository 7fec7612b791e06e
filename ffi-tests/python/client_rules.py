"""The rules of ``onceflight.client`` for sending, sharing and reporting errors."""

import contextvars
import gzip
import os
import pickle
import queue
import socket
import sys
import tempfile
import threading
import time
import tracemalloc
import unittest
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from itertools import count, product
from pathlib import Path
from unittest import mock

import anyio
import requests
import trio
import urllib3
from client_cases import PATIENCE, TRUNCATED, AsyncHttpx, Case, Httpx, Requests, Server
from httpx_library import httpx, once_httpx

import onceflight.requests
from onceflight._client.policy import MAX_SCOPES, Writes
from onceflight._client.read_ahead import ReadAhead
from onceflight._client.responses import ResponseData
from onceflight._client_options import ForVisitors
from onceflight.client import Coalesce, alone, caller, known, wish

VECTORS = Path(__file__).resolve().parents[2] / "tests" / "vectors" / "clients.txt"
KEYED = {"Idempotency-Key": "order-7/payment"}
LONG = 3600
ALL = "ONCEFLIGHT_TEST_ALL" in os.environ  # `pytest --all` sets this variable.


def wait_for_one(callers, seconds):
    return next(futures.as_completed(callers, seconds)).result()


def vectors(*kinds):
    lines = VECTORS.read_text().splitlines()
    return [line.split(" ", 3) if line[0] in "af" else line.split() for line in lines if line.split(" ")[0] in kinds]


class OurHttpx(Httpx):
    def __init__(self, coalesce=None):
        self.client = once_httpx.Client(coalesce=coalesce, timeout=PATIENCE)


class OurAsyncHttpx(AsyncHttpx):
    def __init__(self, coalesce=None):
        super().__init__()
        self.client = once_httpx.AsyncClient(coalesce=coalesce, timeout=PATIENCE)


class OurRequests(Requests):
    def __init__(self, coalesce=None):
        self.session = onceflight.requests.Session(coalesce)
        self.session.trust_env = False


class Wrapper(httpx.BaseTransport):
    """A user-defined transport, which the client must call on the caller's thread."""

    def __init__(self):
        inner = httpx.HTTPTransport()
        self.handle_request, self.close = inner.handle_request, inner.close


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

    def test_retry_rewinds_files(self):
        client = self.client()
        with tempfile.TemporaryFile() as file:
            file.write(b"head" + b"x" * 3_000_000)
            for arguments in ({"content": file}, {"files": {"photo": file}}):
                if isinstance(client, AsyncHttpx) and "content" in arguments:
                    continue  # An asynchronous httpx client doesn't accept a file as content.
                file.seek(4 if isinstance(client, Requests) else 0)  # httpx always sends a file from its start.
                self.server.respond(0)
                self.server.respond(503, retry_after="0")
                self.server.respond(201)
                response = client.send("POST", self.server.url, headers=KEYED, **arguments)
                self.assertEqual(response.status_code, 201)
                bodies = [body for *_, body in self.server.received[-3:]]
                self.assertEqual(bodies, [bodies[0]] * 3)
                self.assertGreaterEqual(len(bodies[0]), 3_000_000)

    def test_explicit_wait_limits_a_duplicate_post(self):
        client = self.client(wait=0.1)
        callers = [self.pool.submit(client.send, "POST", self.server.url, content=b"100") for _ in range(2)]
        with self.assertRaises(client.timeout_errors):
            wait_for_one(callers, PATIENCE)
        self.server.respond(201, b"paid")
        futures.wait(callers)  # Both requests must end before the client is closed.

    def test_within_limits_an_unresponsive_server(self):
        self.assert_limit_ends_request("within", [])

    def test_at_most_once_sends_a_write_a_single_time(self):
        client = self.client(at_most_once=True)
        self.server.respond(0)
        with self.assertRaises(client.errors) as caught:
            client.send("POST", self.server.url, headers=KEYED)
        self.assertIn("may have been executed", str(known(caught.exception)))
        self.server.respond(503, retry_after="0")
        self.assertEqual(client.send("POST", self.server.url, headers=KEYED).status_code, 503)
        self.assertEqual(len(self.server.received), 2)

    def test_errors_report_the_known_state(self):
        client = self.client(retry_for=0)
        cases = [
            ("POST", {}, 0, {}, (True, None, False)),
            ("POST", KEYED, 0, {}, (True, None, True)),
            ("GET", {}, 0, {}, (True, None, True)),
            ("POST", {}, 201, TRUNCATED, (True, 201, False)),
            ("POST", {}, 429, TRUNCATED, (True, 429, False)),
        ]
        for method, headers, status, response, expected in cases:
            self.server.respond(status, **response)
            with self.assertRaises(client.errors) as caught:
                client.send(method, self.server.url, headers=headers)
            self.assertEqual(tuple(known(caught.exception)), expected)
            self.assertEqual("It was executed" in str(known(caught.exception)), status == 201)
            if sys.version_info >= (3, 11):
                self.assertIn("onceflight: it was sent", "".join(caught.exception.__notes__))
        with socket.socket() as closed, self.assertRaises(client.errors) as caught:
            closed.bind(("127.0.0.1", 0))  # The socket doesn't listen, so connections are refused.
            client.send("POST", f"http://127.0.0.1:{closed.getsockname()[1]}")
        self.assertEqual(str(known(caught.exception)), "nothing was sent, so you may send it again")


class Rules(Adapters):
    """The tests of code that all clients share."""

    def test_statuses_are_retried_without_coalescing(self):
        with alone():
            self.test_statuses_are_retried_as_the_vectors_specify()

    def test_statuses_are_retried_as_the_vectors_specify(self):
        client = self.client()
        for kind, status, after, *body in vectors("again", "final"):
            headers = {"content_type": "application/json", **({} if after == "-" else {"retry_after": after})}
            with self.subTest(status=status, after=after, body=body):
                count = len(self.server.received)
                self.server.respond(int(status), "".join(body).encode(), **headers)
                if kind == "again":
                    self.server.respond(201)
                extra = {"Idempotency-Key": f"order-{count}"}
                response = client.send("POST", self.server.url, content=b"100", headers=extra)
                self.assertEqual(response.status_code, 201 if kind == "again" else int(status))
                self.assertEqual(len(self.server.received) - count, 2 if kind == "again" else 1)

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

    def test_within_limits_all_attempts(self):
        self.assert_limit_ends_request("within", [503, 503])


class OverHttpx(Rules, unittest.TestCase):
    kind = OurHttpx


class OverAsyncHttpx(Rules if ALL else Adapters, unittest.TestCase):
    kind = OurAsyncHttpx


class OverRequests(Rules if ALL else Adapters, unittest.TestCase):
    kind = OurRequests


class Settings(unittest.TestCase):
    """The deduplicating clients honour the settings of the clients that they replace."""

    def setUp(self):
        self.server, self.proxy = Server(), Server()
        for each in (self.server, self.proxy):
            self.addCleanup(each.server_close)
            self.addCleanup(each.shutdown)
            each.respond(200, b"straight" if each is self.server else b"by the proxy")

    def test_environment_proxies_are_used(self):
        with mock.patch.dict(os.environ, {"http_proxy": self.proxy.url, "no_proxy": "", "NO_PROXY": ""}):
            clients = [
                httpx.Client(transport=once_httpx.Transport()),
                once_httpx.Client(),
                onceflight.requests.Session(),
            ]
            for client in clients:
                self.proxy.respond(200, b"by the proxy")
                self.assertEqual(client.get(self.server.url).content, b"by the proxy")
                client.close()
            direct = once_httpx.Client(trust_env=False)
            self.assertEqual(direct.get(self.server.url).content, b"straight")

    def test_proxy_and_mount_arguments_are_used(self):
        mounted = httpx.MockTransport(lambda request: httpx.Response(200, text="mounted"))
        with once_httpx.Client(proxy=self.proxy.url, mounts={"all://shop.example": mounted}) as client:
            self.assertEqual(client.get(self.server.url).content, b"by the proxy")
            self.assertEqual(client.get("http://shop.example").text, "mounted")
        transport = once_httpx.Transport(trust_env=False, limits=httpx.Limits(max_connections=1))
        self.assertEqual(httpx.Client(transport=transport).get(self.server.url).content, b"straight")
        with self.assertRaisesRegex(TypeError, "verify"):
            once_httpx.Transport(transport=mounted, verify=False)

    def test_proxy_error_counts_as_possibly_sent(self):
        """A proxy may have forwarded the request before its connection broke, so a retry could pay twice."""
        session = onceflight.requests.Session(Coalesce(at_most_once=True))
        session.trust_env = False
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))  # The socket doesn't listen, so connections are refused.
            for was_sent in (True, False):
                self.proxy.queued[:] = [(0, b"", {})]
                proxy = self.proxy.url if was_sent else f"http://127.0.0.1:{closed.getsockname()[1]}"
                with self.assertRaises(requests.exceptions.ProxyError) as caught, wish(retry_for=0.1):
                    session.post(self.server.url, headers=KEYED, proxies={"http": proxy}, timeout=PATIENCE)
                self.assertEqual(known(caught.exception).sent, was_sent)
        self.assertEqual(len(self.proxy.received), 1)

    def test_urllib3_timeouts_apply(self):
        sessions = [onceflight.requests.Session(Coalesce(within=within)) for within in (None, PATIENCE)]
        self.server.respond()
        for total in (PATIENCE, 0.1):
            for session in sessions:
                session.trust_env = False
                with self.assertRaises(requests.Timeout) if total < 1 else nullcontext():
                    session.get(self.server.url, timeout=urllib3.Timeout(total=total))
        for session in sessions:
            self.server.respond()
            with self.assertRaises(ValueError):
                session.get(self.server.url, timeout=(1, 2, 3))

    def test_pickled_session_keeps_its_options(self):
        session = onceflight.requests.Session(Coalesce(ttl=LONG, at_most_once=True))
        copied = pickle.loads(pickle.dumps(session)).get_adapter("http://").coalesce
        self.assertEqual((copied.ttl, copied.at_most_once), (LONG, True))


class Wrappers(unittest.TestCase):
    """Mocking and logging libraries replace or wrap ``HTTPAdapter.send``."""

    def test_the_caller_gets_the_wrappers_response_and_a_follower_its_content(self):
        server, send, seen = Server(), requests.adapters.HTTPAdapter.send, []
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)

        def logged(*arguments, **extra):
            response = send(*arguments, **extra)
            seen.append((response, response.text if reads else None, threading.get_ident(), extra["stream"]))
            return response

        for reads, stream in product((True, False), repeat=2):
            session = onceflight.requests.Session(Coalesce(mutation_ttl=LONG))
            self.addCleanup(session.close)
            server.respond(201, gzip.compress(page := os.urandom(100_000).hex().encode()), content_encoding="gzip")
            with mock.patch.object(requests.adapters.HTTPAdapter, "send", logged):
                first = session.post(server.url, stream=stream, timeout=PATIENCE)
                self.assertEqual(first.content, page)
                self.assertEqual(session.post(server.url, timeout=PATIENCE).content, page)
            self.assertEqual(seen.pop(), (first, page.decode() if reads else None, threading.get_ident(), stream))


class Streams(unittest.TestCase):
    """The leader reads its response as it arrives."""

    def setUp(self):
        self.server = Server()
        self.addCleanup(self.server.server_close)
        self.addCleanup(self.server.shutdown)
        self.chunks = queue.Queue()

    def streams(self, method):
        """Sends a request with each client, and yields the client and an iterator over the response body."""
        for client in (httpx.Client(transport=once_httpx.Transport()), once_httpx.Client()):
            self.addCleanup(client.close)
            with client.stream(method, self.server.url, timeout=PATIENCE) as response:
                yield client, response.iter_raw()
        session = onceflight.requests.Session()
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
            client = once_httpx.Client(timeout=PATIENCE, transport=transport)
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
        client, session = once_httpx.Client(timeout=PATIENCE), onceflight.requests.Session()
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
            async with once_httpx.AsyncClient(timeout=PATIENCE) as client:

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
        client, start = once_httpx.Client(timeout=PATIENCE, transport=Wrapper()), ReadAhead.start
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

        client = once_httpx.Client(coalesce=Coalesce(max_response=100_000, on_event=on_event), timeout=PATIENCE)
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
        client = once_httpx.Client(timeout=PATIENCE)
        session = onceflight.requests.Session()
        for each in (client, session):
            self.addCleanup(each.close)
            self.server.respond(200, b"x" * size)
            tracemalloc.start()
            self.assertEqual(len(each.get(self.server.url).content), size)
            peak = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
            self.assertLess(peak, 2.5 * size, each)

    def test_identical_request_inside_a_stream_is_sent(self):
        client = once_httpx.Client(timeout=PATIENCE)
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
            async with once_httpx.AsyncClient(timeout=PATIENCE) as client, trio.open_nursery() as nursery:
                for _ in range(50):
                    nursery.start_soon(post, client)
                while client.coalesce.table.stats().waiting < 49:
                    await trio.sleep(0.001)
                server.respond(201, b"paid")

        trio.run(main)
        self.assertEqual(received, [b"paid"] * 50)
        self.assertEqual(len(server.received), 1)


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
