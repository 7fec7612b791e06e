"""Tests UUID keys in Python's middleware, in memory and over a store.

tests/http/conformance covers the behaviour that all servers share.
"""

from __future__ import annotations

import io
import tempfile
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from onceflight.wsgi import EXECUTION, Idempotency, verified

KEY = "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936"


def shop(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    if "work" in environ:
        environ["work"](environ[EXECUTION])
    start_response(environ["status"], [])
    return [b"receipt"]


def order(server: Idempotency, status: str = "201 Created", key: str = KEY, **more: Any) -> str:
    """Sends an order, and returns ``executed``, ``replayed``, or the name of the problem."""
    environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/pay", "HTTP_HOST": "shop.example", "HTTP_IDEMPOTENCY_KEY": key}
    environ.update({"CONTENT_LENGTH": "0", "wsgi.url_scheme": "http", "status": status, **more})
    received: dict[str, str] = {}

    def start_response(line: str, headers: list[tuple[str, str]], *_: object) -> Any:
        received.update(headers)

    list(server({**environ, "wsgi.input": io.BytesIO()}, start_response))
    return received.get("Onceflight-Problem", "replayed" if "Idempotent-Replayed" in received else "executed")


class UniqueKeys(unittest.TestCase):
    def servers(self, **options: Any) -> Iterator[Idempotency]:
        with tempfile.TemporaryDirectory() as directory:
            for url in "memory:", f"sqlite:{directory}/keys.db":
                server = Idempotency(shop, url, **options)
                yield server
                server.table.close()

    def test_only_another_verified_user_has_an_order_of_their_own(self) -> None:
        for options in {}, {"principal": lambda environ: verified(environ["REMOTE_USER"] or None)}:
            for server in self.servers(**options):
                outcomes = [order(server, REMOTE_USER=user) for user in ("ada", "bob", "", "ada", "bob")]
                self.assertEqual(outcomes, ["executed", "executed", "carried-out", "replayed", "replayed"])

    def test_the_second_users_order_outlasts_the_first_ones_record(self) -> None:
        for server in self.servers():
            with ThreadPoolExecutor() as pool:

                def bob_orders(_: object, server: Idempotency = server) -> None:
                    self.assertEqual(pool.submit(order, server, REMOTE_USER="bob").result(), "executed")

                order(server, "402 Payment Required", REMOTE_USER="ada", work=bob_orders)
            outcomes = [order(server, REMOTE_USER=user) for user in ("bob", "ada", "bob")]
            self.assertEqual(outcomes, ["replayed", "executed", "replayed"])

    def test_marking_a_principal_as_verified_preserves_its_keys(self) -> None:
        for server in self.servers(principal=lambda environ: environ["user"]):
            for user in "ada", 7, b"\x07":
                outcomes = [order(server, key="order-7", user=it) for it in (user, verified(user))]
                self.assertEqual(outcomes, ["executed", "replayed"])

    def test_raw_principal_cannot_imitate_a_verified_one(self) -> None:
        for server in self.servers(principal=lambda environ: environ["digest"]):
            self.assertEqual([order(server, digest=it) for it in (b"\0old", b"\0new")], ["executed", "carried-out"])

    def test_cookies_are_ignored_if_there_is_a_principal(self) -> None:
        for principal in (lambda environ: "ada"), (lambda environ: verified("ada")):
            for server in self.servers(principal=principal):
                outcomes = [order(server, HTTP_COOKIE=cookie) for cookie in ("lb=1", "lb=2", "")]
                self.assertEqual(outcomes, ["executed", "replayed", "replayed"])

    def test_checkpoint_is_visible_only_to_the_caller_that_set_it(self) -> None:
        for first, status in ("ada", "500 Oops"), ("ada", "402 Declined"), ("eve", "500 Oops"):
            for server in self.servers(at_most_once=False):
                order(server, "500 Oops", HTTP_AUTHORIZATION=first)
                order(server, status, HTTP_AUTHORIZATION="ada", work=lambda it: it.set_checkpoint(b"packed"))
                found: list[Any] = []
                outcomes = [order(server, HTTP_AUTHORIZATION=token, work=found.append) for token in ("eve", "ada")]
                self.assertEqual(outcomes, ["outcome-unknown", "executed"])
                self.assertEqual([it.checkpoint for it in found], [b"packed"])

    def test_blocked_key_is_not_reported_as_executed_to_another_caller(self) -> None:
        for server in self.servers():
            order(server, "500 Internal Server Error", HTTP_AUTHORIZATION="old")
            for token, query in ("old", ""), ("new", ""), ("new", "another=payload"):
                self.assertEqual(order(server, HTTP_AUTHORIZATION=token, QUERY_STRING=query), "outcome-unknown")

    def test_released_key_can_be_taken_by_another_caller(self) -> None:
        for server in self.servers(at_most_once=False):
            order(server, "500 Internal Server Error", HTTP_AUTHORIZATION="old")
            outcomes = [order(server, HTTP_AUTHORIZATION=token) for token in ("new", "new", "old")]
            self.assertEqual(outcomes, ["executed", "replayed", "carried-out"])

    def test_unknown_outcome_blocks_the_key_for_all_callers(self) -> None:
        for server in self.servers(at_most_once=True):
            order(server, "500 Internal Server Error", HTTP_AUTHORIZATION="old")
            outcomes = [order(server, HTTP_AUTHORIZATION=token) for token in ("new", "old")]
            self.assertEqual(outcomes, ["outcome-unknown"] * 2)

    def test_an_operator_frees_a_key_by_its_name(self) -> None:
        for server in self.servers(unique_keys=True):
            outcomes = [order(server, key="k7", HTTP_AUTHORIZATION=token) for token in ("old", "new")]
            self.assertEqual(outcomes, ["executed", "carried-out"])
            server.table.forget(server.name_of("k7", "/pay", host="shop.example"))
            self.assertEqual(order(server, key="k7", HTTP_AUTHORIZATION="old"), "executed")


if __name__ == "__main__":
    unittest.main()
