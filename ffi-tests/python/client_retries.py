"""Tests when the HTTP clients send a request again, when they give up, and what their errors then report."""

import socket
import sys
import tempfile
import unittest

from client_cases import TRUNCATED, AsyncHttpx, Case, Requests
from http_clients import ALL, KEYED, OurAsyncHttpx, OurHttpx, OurRequests, vectors

from onceflight.client import alone, known


class Adapters(Case):
    """The tests whose result depends on the HTTP library, or on whether callers are threads or tasks."""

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

    def test_within_limits_all_attempts(self):
        self.assert_limit_ends_request("within", [503, 503])


class OverHttpx(Rules, unittest.TestCase):
    kind = OurHttpx


class OverAsyncHttpx(Rules if ALL else Adapters, unittest.TestCase):
    kind = OurAsyncHttpx


class OverRequests(Rules if ALL else Adapters, unittest.TestCase):
    kind = OurRequests
