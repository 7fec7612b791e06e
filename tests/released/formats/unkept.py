"""The records of `NotKept`, which say whether the work has finished or has raised that exception itself."""

from __future__ import annotations

import sqlite3
import unittest
from contextlib import closing, suppress

from fixtures import Sqlite, in_child
from tables import executed

from onceflight import NotKept, Table, no_result


def fail_in_a_step() -> None:
    raise NotKept("a step has no result")


def write_records(url: str) -> None:
    with Table(url) as table:
        table.run("discarded", object, serializer=no_result)
        table.run("unstorable", object)
        with suppress(NotKept):
            table.run("raised", fail_in_a_step)


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(lambda: write_records(store.url))
        store.save(f"{release}/unkept")


class Unkept(unittest.TestCase):
    def setUp(self) -> None:
        self.store = Sqlite()
        self.addCleanup(self.store.close)
        self.store.load("c19d0c5/unkept")

    def test_finished_work_counts_as_done(self) -> None:
        with Table(self.store.url, serializer=no_result) as table:
            self.assertIsNone(table.run("discarded", executed))
            self.assertIsNone(table.run("unstorable", executed))

    def test_work_that_raised_does_not_count_as_done(self) -> None:
        # An exception is replayed only to a claim that overlaps its write. A later expiry makes that replay certain.
        with closing(sqlite3.connect(self.store.path, isolation_level=None)) as database:
            database.execute("UPDATE onceflight_records SET expires = (SELECT max(expires) FROM onceflight_records)")
        with Table(self.store.url, serializer=no_result) as table:
            self.assertRaisesRegex(NotKept, "a step has no result", table.run, "raised", executed)
