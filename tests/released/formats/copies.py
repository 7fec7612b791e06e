"""The copies of a UUID's record under each caller's own name, and the records of the option `old_names`."""

from __future__ import annotations

import io
import logging
import unittest
from collections.abc import Callable
from contextlib import closing
from functools import partial

from fixtures import Mysql, Postgres, Redis, Sqlite, Store, crash, in_child
from program import uuid

from onceflight import Table
from onceflight.wsgi import Idempotency

# The scope of the records that all callers of POST /orders share. Each caller's copies have another scope.
SHARED_SCOPE = bytes.fromhex("4188399ed0bae1999955f77258620114")
TOKEN = {"HTTP_AUTHORIZATION": "Bearer ada"}
OTHER_TOKEN = {"HTTP_AUTHORIZATION": "Bearer bob"}
ADA = {"REMOTE_USER": "ada"}
BOB = {"REMOTE_USER": "bob"}
EVE = {"REMOTE_USER": "eve"}

# Each of these maps a key to the caller that sent it.
COMPLETED = {uuid(0): TOKEN, uuid(1): ADA}
LOST = {uuid(2): TOKEN, uuid(3): ADA}
BLOCKED = {uuid(4): TOKEN, uuid(5): ADA}
WITH_OLD_NAMES = {uuid(6): TOKEN, uuid(7): ADA, uuid(8): {}, "7": TOKEN, "8": ADA, "9": {}}
# Ada sent this key first, and then Bob.
OF_TWO_USERS = uuid(9)


def post(url: str, work: Callable[[], str], key: str, caller: dict[str, str], **options: object) -> str:
    """Returns the status, and the body or the name of the problem."""

    def app(environ, start_response):
        body = work().encode()
        start_response("201 Created", [("Content-Length", str(len(body)))])
        return [body]

    def start_response(status, headers, *_):
        head.update({name.lower(): value for name, value in headers}, status=status.split()[0])

    environ = {
        "REQUEST_METHOD": "POST",
        "HTTP_HOST": "shop.example",
        "PATH_INFO": "/orders",
        "HTTP_IDEMPOTENCY_KEY": key,
        "CONTENT_LENGTH": "3",
        "wsgi.input": io.BytesIO(b"tea"),
        **caller,
    }
    head: dict[str, str] = {}
    middleware = Idempotency(app, url, **options)
    with middleware.table:
        body = b"".join(middleware(environ, start_response)).decode()
    return f"{head['status']} {head.get('onceflight-problem', body)}"


def write_responses(url: str) -> None:
    for key, caller in COMPLETED.items():
        assert post(url, lambda: "old", key, caller) == "201 old"
    for key, caller in WITH_OLD_NAMES.items():
        assert post(url, lambda: "old", key, caller, old_names=True) == "201 old"
    assert post(url, lambda: "old of Ada", OF_TWO_USERS, ADA) == "201 old of Ada"
    assert post(url, lambda: "old of Bob", OF_TWO_USERS, BOB) == "201 old of Bob"


def write(release: str) -> None:
    for kind in (Sqlite, Postgres, Mysql, Redis):
        with closing(kind()) as store:
            in_child(partial(write_responses, store.url))
            for key, caller in LOST.items():
                in_child(partial(post, store.url, crash, key, caller), crashes=True)
            for key, caller in BLOCKED.items():
                in_child(partial(post, store.url, crash, key, caller, at_most_once=True), crashes=True)
            store.save(f"{release}/copies")


class Checks:
    kind: type[Store]

    def setUp(self) -> None:
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)
        self.store = self.kind()
        self.addCleanup(self.store.close)
        self.store.load("4992602/copies")

    def post(self, key: str, caller: dict[str, str], label: str = "new", **options: object) -> str:
        # A request that finds a copy in progress must fail the test at once, instead of waiting for it.
        return post(self.store.url, lambda: label, key, caller, wait=0, **options)

    def evict(self, key: str) -> None:
        """Deletes the record that all callers share, as an operator does. Its copy remains."""
        with Table(self.store.url) as table:
            [record] = [record for record in table.list_scope(SHARED_SCOPE) if record.key.startswith(key.encode())]
            self.assertTrue(table.evict(record))

    def assert_is_executed_once(self, key: str, caller: dict[str, str]) -> None:
        self.assertEqual(self.post(key, caller), "201 new")
        self.assertEqual(self.post(key, caller, "repeated"), "201 new")

    def test_uuid_is_replayed_to_its_caller_alone(self) -> None:
        for key, caller in COMPLETED.items():
            self.assertEqual(self.post(key, caller), "201 old")
            self.assertEqual(self.post(key, OTHER_TOKEN), "409 carried-out")

    def test_each_user_of_one_uuid_has_a_separate_response(self) -> None:
        self.assertEqual(self.post(OF_TWO_USERS, ADA), "201 old of Ada")
        self.assertEqual(self.post(OF_TWO_USERS, BOB), "201 old of Bob")
        self.assert_is_executed_once(OF_TWO_USERS, EVE)

    def test_second_user_keeps_its_response_without_the_shared_record(self) -> None:
        self.evict(OF_TWO_USERS)
        self.assertEqual(self.post(OF_TWO_USERS, BOB), "201 old of Bob")

    def test_evicted_key_is_free_despite_its_copy(self) -> None:
        for key, caller in {**COMPLETED, **LOST, **BLOCKED}.items():
            with self.subTest(key):
                self.evict(key)
                self.assert_is_executed_once(key, caller)

    def test_lost_request_is_taken_over_despite_its_copy(self) -> None:
        for key, caller in LOST.items():
            self.assertEqual(self.post(key, caller), "409 outcome-unknown")
            self.assertEqual(self.post(key, caller, at_most_once=False), "201 new")
            self.assertEqual(self.post(key, caller, "repeated"), "201 new")

    def test_lost_at_most_once_request_is_not_repeated(self) -> None:
        for key, caller in BLOCKED.items():
            self.assertEqual(self.post(key, caller, at_most_once=True), "409 outcome-unknown")

    def test_record_with_an_old_name_is_replayed(self) -> None:
        for key, caller in WITH_OLD_NAMES.items():
            with self.subTest(key):
                self.assertEqual(self.post(key, caller), "201 old")


class InSqlite(Checks, unittest.TestCase):
    kind = Sqlite


class InPostgres(Checks, unittest.TestCase):
    kind = Postgres


class InMysql(Checks, unittest.TestCase):
    kind = Mysql


class InRedis(Checks, unittest.TestCase):
    kind = Redis
