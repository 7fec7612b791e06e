"""The test server, client wrappers and shared tests of ``onceflight.httpx`` and ``onceflight.requests``."""

import asyncio
import contextlib
import gzip
import itertools
import queue
import random
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import requests
import urllib3
from httpx_library import httpx, once_httpx

from onceflight.client import Coalesce, Options, alone, wish
from onceflight.requests import Adapter

from support import until_waiting

PATIENCE = 60

# These arguments of `Server.respond` send an incomplete body. urllib3 1.26 detects that only with chunked encoding.
FRAMING = {"transfer_encoding": "chunked"} if urllib3.__version__.startswith("1.") else {"content_length": "100"}
TRUNCATED = {"body": b"3\r\nTea\r\n", "connection": "close", **FRAMING}


def merging(**options):
    """Returns a ``Coalesce`` that merges equal writes, although a test has no visitor."""
    return Coalesce(merge_writes=True, **options)


class Server(ThreadingHTTPServer):
    """Records each request, and blocks it until the test has queued a response."""

    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.received, self.queued = [], []
        self.changed = threading.Condition()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def handle_error(self, request, client_address):
        """Ignores errors, because clients disconnect on purpose."""

    def respond(self, status=200, body=b"", **headers):
        """Queues the response to one request.

        Status 0 closes the connection instead. If the body is a queue, its items are sent as chunks until one is empty.
        """
        with self.changed:
            self.queued.append((status, body, headers))
            self.changed.notify_all()

    def wait_for(self, count):
        with self.changed:
            assert self.changed.wait_for(lambda: len(self.received) >= count, PATIENCE), self.received
            return self.received


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True  # Otherwise each body is delayed by 40 ms.

    def handle_any(self):
        server = self.server
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        with server.changed:
            server.received.append((self.command, self.path, self.headers, body))
            server.changed.notify_all()
            server.changed.wait_for(lambda: server.queued)
            status, body, headers = server.queued.pop(0)
        if not status:
            self.close_connection = True
            return
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        if isinstance(body, queue.Queue):
            return self.stream(body)
        if "content_length" not in headers:
            self.send_header("content-length", str(len(body)))
        self.close_connection |= "connection" in headers
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def stream(self, chunks):
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        chunk = None
        while chunk != b"":
            chunk = chunks.get(timeout=PATIENCE)
            self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = handle_any

    def log_message(self, *arguments):
        pass


class Httpx:
    timeout_errors = httpx.TimeoutException
    errors = httpx.TransportError

    def __init__(self, coalesce=None):
        self.client = httpx.Client(transport=once_httpx.Transport(coalesce) if coalesce else None, timeout=PATIENCE)

    def send(self, method, url, **arguments):
        return self.client.request(method, url, **arguments)

    def close(self):
        self.client.close()


class AsyncHttpx:
    """Runs each request as a task on a background event loop, so that threads can call it."""

    timeout_errors = httpx.TimeoutException
    errors = httpx.TransportError

    def __init__(self, coalesce=None):
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()
        self.client = httpx.AsyncClient(
            transport=once_httpx.AsyncTransport(coalesce) if coalesce else None, timeout=PATIENCE
        )

    def send(self, method, url, **arguments):
        request = self.client.request(method, url, **arguments)
        return asyncio.run_coroutine_threadsafe(request, self.loop).result()

    def close(self):
        asyncio.run_coroutine_threadsafe(self.client.aclose(), self.loop).result()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()


class Requests:
    timeout_errors = requests.Timeout
    errors = requests.RequestException

    def __init__(self, coalesce=None):
        self.session = requests.Session()
        self.session.trust_env = False
        if coalesce:
            self.session.mount("http://", Adapter(coalesce))

    def send(self, method, url, **arguments):
        if "content" in arguments:
            arguments["data"] = arguments.pop("content")
        arguments.setdefault("timeout", PATIENCE)
        return self.session.request(method, url, **arguments)

    def close(self):
        self.session.close()


class Case:
    """A mixin for a TestCase whose ``kind`` is a client wrapper."""

    def setUp(self):
        self.server = Server()
        self.addCleanup(self.server.server_close)
        self.addCleanup(self.server.shutdown)

    def client(self, coalesce=None, **options):
        client = self.kind(coalesce or merging(**options))
        self.addCleanup(client.close)
        return client

    def send_concurrently(self, client, count, *request, **arguments):
        """Sends identical requests concurrently, and returns their futures once all but the leader are waiting."""
        pool = ThreadPoolExecutor(count)
        self.addCleanup(pool.shutdown)
        callers = [pool.submit(client.send, *request, **arguments) for _ in range(count)]
        table = self.coalesce_of(client).table
        deadline = time.monotonic() + PATIENCE
        while table.stats().waiting < count - 1:
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.001)
        return callers

    def assert_limit_ends_request(self, option, statuses):
        """Checks that a time limit ends a request whose server sends these statuses and then stops responding.

        If a slow machine leaves no time for a retry, the client rightly returns the last status. The check is then
        repeated with a longer limit.
        """
        for limit in (0.5, 2, 8):
            client = self.client(**{option: limit})
            for status in statuses:
                self.server.respond(status, retry_after="0")
            start = time.monotonic()
            try:
                client.send("POST", self.server.url, content=b"100", headers={"Idempotency-Key": "order-7"})
            except client.timeout_errors:
                self.assertLess(time.monotonic() - start, PATIENCE / 2)
                self.server.respond()  # This ends the handler of the abandoned request.
                return
            max_backoff = 0.05 * 2 ** (len(statuses) - 1)
            self.assertGreaterEqual(time.monotonic() - start + max_backoff, limit, "the client gave up early")
            self.server.queued.clear()
        self.fail("the request never timed out")

    def coalesce_of(self, client):
        if isinstance(client, Requests):
            return client.session.get_adapter("http://").coalesce
        return client.client._transport.coalesce


class Duplicates(unittest.TestCase):
    """Tests which requests reach the server. These rules are the same for every HTTP library."""

    def client(self, respond, **options):
        transport = httpx.MockTransport(respond)
        client = once_httpx.Client(
            coalesce=merging(**options), transport=transport, base_url="http://127.0.0.1", timeout=PATIENCE
        )
        self.addCleanup(client.close)
        return client

    def caching_client(self, **options):
        """Returns a client whose server numbers its responses."""
        numbers = itertools.count(1)
        return self.client(lambda request: httpx.Response(200, json=next(numbers)), ttl=3600, **options)

    def sent_after_a_timeout(self, method, path, **arguments):
        """Returns the number of requests that are sent if the leader times out while a follower is waiting."""
        sent = []

        def time_out(request):
            sent.append(request)
            if len(sent) == 1:
                until_waiting(client.coalesce.table, 1)
            raise httpx.ReadTimeout("no response")

        client = self.client(time_out)
        with ThreadPoolExecutor(2) as pool:
            for future in [pool.submit(client.request, method, path, **arguments) for _ in range(2)]:
                self.assertRaises(httpx.ReadTimeout, future.result)
        return len(sent)

    def test_follower_resends_only_idempotent_methods_after_a_timeout(self):
        expected = {"GET": 2, "PUT": 2, "POST": 1, "PATCH": 1}
        self.assertEqual({method: self.sent_after_a_timeout(method, "/") for method in expected}, expected)

    def test_graphql_mutation_after_a_query_is_not_resent(self):
        query = {"query": "query Cart { total }"}
        mutation = {"query": "query Cart { total } mutation Pay { pay }", "operationName": "Pay"}
        sent = [self.sent_after_a_timeout("POST", "/graphql", json=body) for body in (query, mutation)]
        self.assertEqual(sent, [2, 1])

    def test_credentials_cannot_be_ignored(self):
        for header, expected in ("X-Nonce", [1, 1]), ("Authorization", [1, 2]), ("Cookie", [1, 2]):
            client = self.caching_client(ignore_headers=[header])
            numbers = [client.get("/", headers={header: user}).json() for user in ("ada", "bob")]
            self.assertEqual(numbers, expected, header)

    def test_explicit_key_applies_to_each_url_separately(self):
        client = self.caching_client()
        with wish(key="order 7"):
            numbers = [client.get(path).json() for path in ("/invoice", "/receipt") * 2]
        self.assertEqual(numbers, [1, 2, 1, 2])


class Clients(Case):
    def test_identical_requests_are_sent_once(self):
        client = self.client()
        callers = self.send_concurrently(client, 8, "POST", self.server.url + "/orders", content=b"one")
        self.server.respond(201, b"done", x_order="7", set_cookie="a=1")
        for caller in callers:
            response = caller.result()
            self.assertEqual((response.status_code, response.content), (201, b"done"))
            self.assertEqual((response.headers["x-order"], response.cookies["a"]), ("7", "1"))
        self.assertEqual(len(self.server.received), 1)

    def test_duplicate_post_is_replayed_within_mutation_ttl(self):
        client = self.client(mutation_ttl=3600)
        self.server.respond(201, b"paid", cache_control="no-store")
        for _ in range(2):
            self.assertEqual(client.send("POST", self.server.url, content=b"100").content, b"paid")
        self.server.respond(201, b"another")
        with alone():
            self.assertEqual(client.send("POST", self.server.url, content=b"100").content, b"another")
        for body in (b"1", b"2"):  # A read isn't cached by default.
            self.server.respond(200, body)
            self.assertEqual(client.send("GET", self.server.url).content, body)

    def test_a_limit_may_be_raised_later(self):
        client = self.client(max_request=10, max_response=10)
        coalesce = self.coalesce_of(client)
        coalesce.max_request = coalesce.max_response = 64 << 20
        self.server.respond(201, b"y" * (20 << 20))
        response = client.send("POST", self.server.url, content=b"x" * (4 << 20))
        self.assertEqual((response.status_code, len(response.content)), (201, 20 << 20))

    def test_options_can_be_set_per_request(self):
        client = self.client(enabled=False, profiles={"slow": Options(ttl=3600)})
        for body in (b"1", b"2"):
            self.server.respond(200, body)
            self.assertEqual(client.send("GET", self.server.url).content, body)
        for options in ({"profile": "slow"}, {"ttl": 3600, "key": "report"}):
            self.server.respond(200, b"kept")
            for user in ("ada", "ada" if "profile" in options else "bob"):
                with wish(**options), wish(wait=5):
                    response = client.send("GET", self.server.url, headers={"Authorization": user})
                    self.assertEqual(response.content, b"kept")
        self.assertEqual(len(self.server.received), 4)
        with wish(profile="fast"), self.assertRaisesRegex(ValueError, "fast"):
            client.send("GET", self.server.url)

    def test_redirect_is_followed_under_an_explicit_key(self):
        client = self.client(mutation_ttl=3600)
        follow = {} if isinstance(client, Requests) else {"follow_redirects": True}
        self.server.respond(303, location="/receipt")
        self.server.respond(200, b"a receipt")
        with wish(key="order 7"):
            response = client.send("POST", self.server.url + "/orders", content=b"100", **follow)
        self.assertEqual(response.content, b"a receipt")

    def test_failing_on_event_does_not_lose_the_response(self):
        def fail(event):
            raise client.errors("the metrics server is unavailable")

        client = self.client(on_event=fail)
        self.server.respond(201, b"paid")
        with self.assertLogs("onceflight"):
            keyed = {"Idempotency-Key": "order-7/payment"}
            self.assertEqual(client.send("POST", self.server.url, headers=keyed).content, b"paid")
        self.assertEqual(len(self.server.received), 1)

    def test_each_finished_request_emits_an_event(self):
        events = []
        client = self.client(mutation_ttl=3600, max_response=100, on_event=events.append)
        for body in (b"100", b"100", b"200"):
            self.server.respond(201, b"paid" if body == b"100" else b"a receipt" * 100)
            client.send("POST", self.server.url, content=body)
            if len(events) == 2:
                self.server.queued.clear()
        self.server.respond(0)
        with self.assertRaises(client.errors):
            client.send("POST", self.server.url, content=b"300")
        self.assertEqual([event.kind for event in events], ["led", "replayed", "declined", "failed"])
        self.assertEqual([events[0].key == event.key for event in events], [True, True, False, False])

    def test_keyed_request_is_retried_until_it_gets_a_response(self):
        client = self.client()
        self.server.respond(0)
        self.server.respond(503, retry_after="0")
        self.server.respond(201, b"paid")
        keyed = {"Idempotency-Key": "order-7/payment"}
        self.assertEqual(client.send("POST", self.server.url, content=b"100", headers=keyed).content, b"paid")
        keys = [headers["idempotency-key"] for _, _, headers, _ in self.server.received]
        self.assertEqual(keys, ["order-7/payment"] * 3)

    def test_permanent_rejection_is_not_retried(self):
        client = self.client()
        for problem in "outcome-unknown", "response-not-kept":
            body = b'{"type": "urn:onceflight:problem:%s", "status": 409}' % problem.encode()
            self.server.respond(409, body, content_type="application/problem+json", retry_after="0")
            response = client.send("POST", self.server.url, content=b"100", headers={"Idempotency-Key": problem})
            self.assertEqual((response.status_code, response.content), (409, body))
        self.assertEqual(len(self.server.received), 2)
        for body in b'{"type": "urn:onceflight:problem:request-in-progress"}', b"null", b"no json":
            self.server.respond(409, body, content_type="application/problem+json", retry_after="0")
            self.server.respond(201)
            response = client.send("POST", self.server.url, content=body, headers={"Idempotency-Key": "in progress"})
            self.assertEqual(response.status_code, 201)

    def test_retries_end_after_retry_for(self):
        self.assert_limit_ends_request("retry_for", [503])

    def test_idempotency_key_identifies_the_operation(self):
        """A different request ID must not cause a second request, and a different key must not get a replay."""
        client = self.client(mutation_ttl=PATIENCE)
        for order, receipt in ("order-7", b"first"), ("order-8", b"second"):
            self.server.respond(201, receipt)
            for request_id in "12":
                headers = {"Idempotency-Key": order, "X-Request-Id": request_id}
                response = client.send("POST", self.server.url, content=b"100", headers=headers)
                self.assertEqual(response.content, receipt)
        self.assertEqual(len(self.server.received), 2)

    def test_request_without_a_key_is_sent_once(self):
        client = self.client()
        self.server.respond(0)
        with self.assertRaises(client.errors):
            client.send("POST", self.server.url, content=b"100")
        self.assertEqual(len(self.server.received), 1)

    def test_generator_body_is_never_resent_partially(self):
        client = self.client()
        self.server.respond(0)
        self.server.respond(201)

        def body():
            yield b"100 cents"

        async def async_body():
            yield b"100 cents"

        content = async_body() if isinstance(client, AsyncHttpx) else body()
        headers = {"Idempotency-Key": "order-7/payment", "Content-Length": "9"}
        with contextlib.suppress(client.errors):  # The client may raise, because a generator can't be sent again.
            client.send("POST", self.server.url, content=content, headers=headers)
        self.assertEqual({body for *_, body in self.server.received}, {b"100 cents"})

    def test_large_bodies_are_sent_and_retried(self):
        client = self.client()
        keyed = {"Idempotency-Key": "order-7/payment"}
        for size in (100_000, 2_000_000):
            self.server.respond(503, retry_after="0")
            self.server.respond(201)
            response = client.send("POST", self.server.url, content=b"x" * size, headers=keyed)
            self.assertEqual(response.status_code, 201)
            self.assertEqual([len(body) for *_, body in self.server.received[-2:]], [size, size])

    def test_clients_share_nothing_with_each_other(self):
        coalesce = Coalesce(mutation_ttl=3600)
        for number in range(2):
            self.server.respond(201, b"%d" % number, set_cookie=f"session={number}")
            response = self.client(coalesce).send("POST", self.server.url, content=b"start")
            self.assertEqual(response.content, b"%d" % number)

    def test_truncated_response_is_retried(self):
        client = self.client()
        keyed = {"Idempotency-Key": "order-7/payment"}
        for size in (0, 2_000_000):  # The larger request isn't shared.
            self.server.respond(201, b"cut off", content_length="100", connection="close")
            self.server.respond(201, b"paid")
            response = client.send("POST", self.server.url, headers=keyed, content=b"x" * size)
            self.assertEqual(response.content, b"paid")

    def test_retry_after_is_respected(self):
        client = self.client()
        keyed = {"Idempotency-Key": "order-7/payment"}
        for after in ("3600", "Tue, 31 Dec 2199 23:59:59 GMT"):
            self.server.respond(429, retry_after=after)
            self.assertEqual(client.send("POST", self.server.url, headers=keyed).status_code, 429)

    def test_followers_share_the_error_of_a_possibly_executed_request(self):
        client = self.client()
        callers = self.send_concurrently(client, 4, "POST", self.server.url, content=b"100")
        self.server.respond(0)
        for caller in callers:
            with self.assertRaises(client.errors):
                caller.result()
        self.assertEqual(len(self.server.received), 1)

    def test_each_caller_has_its_own_timeout(self):
        client = self.client()
        first = ThreadPoolExecutor(1).submit(client.send, "GET", self.server.url)
        self.server.wait_for(1)
        with self.assertRaises(client.timeout_errors):
            client.send("GET", self.server.url, timeout=0.02)
        self.server.respond(200, b"a page")
        self.assertEqual(first.result().content, b"a page")
        self.assertEqual(len(self.server.received), 1)

    def test_follower_resends_after_the_leader_times_out(self):
        client = self.client()
        pool = ThreadPoolExecutor(2)
        self.addCleanup(pool.shutdown)
        # Only the read may time out, because the request must reach the server.
        timeout = (PATIENCE, 0.3) if isinstance(client, Requests) else httpx.Timeout(PATIENCE, read=0.3)
        impatient = pool.submit(client.send, "GET", self.server.url, timeout=timeout)
        self.server.wait_for(1)
        patient = pool.submit(client.send, "GET", self.server.url)
        self.server.wait_for(2)
        self.server.respond(200, b"a page")
        self.server.respond(200, b"a page")
        with self.assertRaises(client.timeout_errors):
            impatient.result()
        self.assertEqual(patient.result().content, b"a page")

    def test_clients_with_different_cookies_share_nothing(self):
        coalesce = Coalesce(ttl=3600)
        people = {name: self.client(coalesce) for name in ("ada", "bob")}
        for name, client in people.items():
            self.server.respond(200, set_cookie=f"session={name}")
            client.send("POST", self.server.url + "/login", content=name.encode())
        for name, client in people.items():
            self.server.respond(200, name.encode())
            for _ in range(2):
                self.assertEqual(client.send("GET", self.server.url + "/me").content, name.encode())

    def test_responses_match_those_of_a_plain_client(self):
        zipped = gzip.compress(b"a page")
        plain, coalescing = self.kind(), self.client(max_response=100)
        self.addCleanup(plain.close)
        responses = [
            ("GET", 200, b"plain", {"x_a": "1"}),
            ("GET", 200, zipped, {"content_encoding": "gzip"}),
            ("HEAD", 200, zipped, {"content_encoding": "gzip"}),
            ("POST", 204, b"", {"content_encoding": "gzip"}),
            ("GET", 404, b"no such page", {}),
            ("POST", 500, zipped, {"content_encoding": "gzip"}),
            ("GET", 200, "café".encode("latin-1"), {"content_type": "text/plain; charset=iso-8859-1"}),
            ("GET", 200, b"too long" * 100, {}),
            ("GET", 200, gzip.compress(random.Random(1).randbytes(500)), {"content_encoding": "gzip"}),
        ]
        for number, (method, status, body, headers) in enumerate(responses):
            seen = []
            for client in (plain, coalescing):
                self.server.respond(status, body, **headers)
                response = client.send(method, f"{self.server.url}/{number}?b=c")
                seen.append(
                    (response.status_code, dict(response.headers), str(response.url), response.content, response.text)
                )
            with self.subTest(method=method, status=status):
                self.assertEqual(*seen)


class OverHttpx(Clients, unittest.TestCase):
    kind = Httpx


class OverAsyncHttpx(Clients, unittest.TestCase):
    kind = AsyncHttpx


class OverRequests(Clients, unittest.TestCase):
    kind = Requests


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
