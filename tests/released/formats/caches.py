"""The records of a store that is a cache: cached failures, a scope's version, and SQLite's marks for eviction."""

from __future__ import annotations

import sqlite3
import unittest
from contextlib import closing, suppress
from functools import partial
from typing import NoReturn

from fixtures import DAY, Mysql, Postgres, Redis, Sqlite, Store, in_child
from tables import executed

from onceflight import CalleeFailed, Table

ERROR_TTL = {ConnectionError: DAY}
LOCAL_BYTES = 1 << 20
VERSION_AGE = 1
"""A scope's version lasts only for a minute."""
FILE_LIMIT = 256 << 10
TILE = "x" * 10_000
TILES_ABOVE_LIMIT = 2 * FILE_LIMIT // len(TILE)
STALE_COPIES = "SELECT epoch FROM onceflight_records WHERE keep = -1"


def refuse() -> NoReturn:
    raise ConnectionRefusedError("the upstream is down")


def column(store: Sqlite, query: str) -> list[object]:
    with closing(sqlite3.connect(store.path)) as database:
        return [value for (value,) in database.execute(query)]


def write_failure_and_version(url: str) -> None:
    with Table(url, completed_ttl=DAY, local_bytes=LOCAL_BYTES) as table:
        with suppress(ConnectionRefusedError):
            table.run("failed", refuse, error_ttl=ERROR_TTL)
        for _ in range(2):
            assert table.run("price", lambda: "old") == "old"


def write_limited_file(url: str) -> None:
    with Table(url, completed_ttl=DAY) as table:
        table.run("unmarked", lambda: "old")
    with Table(url, completed_ttl=DAY // 2, max_completed_bytes=FILE_LIMIT) as table:
        table.run("marked", lambda: "old")
        table.run("with a stale copy", lambda: "old", stale_for=DAY)


def write(release: str) -> None:
    for kind in (Sqlite, Postgres, Mysql, Redis):
        with closing(kind()) as store:
            in_child(partial(write_failure_and_version, store.url))
            store.save(f"{release}/caches")
    with closing(Sqlite()) as store:
        in_child(partial(write_limited_file, store.url))
        assert column(store, STALE_COPIES)
        assert "onceflight_records_evictable" in store.dump()
        store.save(f"{release}/limited_file")


class Checks:
    kind: type[Store]

    def setUp(self) -> None:
        self.store = self.kind()
        self.addCleanup(self.store.close)
        self.store.load("d346592/caches", age=VERSION_AGE)

    def test_cached_failure_is_raised_with_its_class(self) -> None:
        with Table(self.store.url) as table, self.assertRaisesRegex(ConnectionRefusedError, "is down") as raised:
            table.run("failed", executed, error_ttl=ERROR_TTL)
        self.assertIsInstance(raised.exception, CalleeFailed)

    def test_forget_ends_the_local_copies_of_a_stored_version(self) -> None:
        with Table(self.store.url, local_bytes=LOCAL_BYTES) as reader, Table(self.store.url) as writer:
            for _ in range(3):
                self.assertEqual(reader.run("price", executed), "old")
            writer.forget("price")
            self.assertEqual(reader.run("price", lambda: "new"), "new")


class InSqlite(Checks, unittest.TestCase):
    kind = Sqlite
    store: Sqlite

    def test_forget_ends_the_stored_version(self) -> None:
        # The version is the fixture's first record. An abandoned lead has a negative `lease_until`.
        is_ended = "SELECT lease_until < 0 FROM onceflight_records WHERE epoch = 1"
        self.assertEqual(column(self.store, is_ended), [False])
        with Table(self.store.url) as table:
            table.forget("price")
        self.assertEqual(column(self.store, is_ended), [True])


class InPostgres(Checks, unittest.TestCase):
    kind = Postgres


class InMysql(Checks, unittest.TestCase):
    kind = Mysql


class InRedis(Checks, unittest.TestCase):
    kind = Redis


class LimitedFile(unittest.TestCase):
    def test_only_marked_results_are_evicted(self) -> None:
        with closing(Sqlite()) as store:
            store.load("d346592/limited_file")
            with Table(store.url, completed_ttl=2 * DAY, max_completed_bytes=FILE_LIMIT) as table:
                for key in ("unmarked", "marked", "with a stale copy"):
                    self.assertEqual(table.run(key, executed), "old")
                for number in range(TILES_ABOVE_LIMIT):
                    table.run(number, lambda: TILE)
                self.assertEqual(table.run("unmarked", executed), "old")
                self.assertEqual(table.run("marked", lambda: "new"), "new")
                self.assertEqual(column(store, STALE_COPIES), [])
