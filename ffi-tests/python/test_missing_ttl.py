"""Tests the warning of a table that has the options of a cache, but no TTL."""

import asyncio
import unittest
from unittest import mock

from test_stale import LONG

from onceflight import InvalidArgument, Table, dedupe
from onceflight._table import base, events

from stores import Sqlite


async def complete_in_task(table, **options):
    (await table.aio.begin("k", **options)).complete(b"")


def words():
    yield "tea"


CALLS = {
    "run": lambda table, **options: table.run("k", int, **options),
    "aio.run": lambda table, **options: asyncio.run(table.aio.run("k", int, **options)),
    "dedupe": lambda table, **options: dedupe(table, **options)(lambda: 1)(),
    "generator": lambda table, **options: list(dedupe(table, **options)(words)()),
    "run_many": lambda table, **options: table.run_many(["k"], list, **options),
    "begin": lambda table, **options: table.begin("k", **options).complete(b""),
    "aio.begin": lambda table, **options: asyncio.run(complete_in_task(table, **options)),
}


class MissingTtl(Sqlite, unittest.TestCase):
    def count_warnings(self, *calls):
        """Counts the library's warnings too, which the package forwards once a program has opened a store."""
        events.flush()
        with mock.patch.object(base.logger, "warning") as warning:
            for call in calls:
                call()
            events.flush()
        return sum("no TTL" in str(call) for call in warning.mock_calls)

    def test_dropped_result_warns_once(self):
        for name, call in CALLS.items():
            with self.subTest(name), Table(evict_by_popularity=True) as table:
                self.assertEqual([self.count_warnings(lambda: call(table)) for _ in range(2)], [1, 0])

    def test_any_ttl_stays_silent(self):
        for name, call in CALLS.items():
            for table_ttl, ttl in ((0, None), (LONG, None), (None, 0), (None, LONG)):
                with self.subTest(name), Table(evict_by_popularity=True, completed_ttl=table_ttl) as table:
                    self.assertEqual(self.count_warnings(lambda: call(table, ttl=ttl)), 0)

    def test_other_tables_stay_silent(self):
        for table in (Table(), Table(max_completed=10), self.table(stale_for=LONG)):
            self.assertEqual(self.count_warnings(lambda: table.run("k", int)), 0)

    def test_other_outcomes_stay_silent(self):
        table = Table(evict_by_popularity=True)

        def hold_lock():
            with table.one_at_a_time("k"):
                pass

        calls = (
            lambda: self.assertRaises(ZeroDivisionError, table.run, "k", lambda: 1 / 0),
            lambda: table.run("k", int, ttl=lambda _: 0),
            lambda: table.begin("k").cancel(),
            lambda: table.begin("k").complete_for(0),
            hold_lock,
        )
        self.assertEqual(self.count_warnings(*calls), 0)

    def test_staleness_is_an_error_in_run_and_a_warning_elsewhere(self):
        for option in ("stale_for", "renew_before"):
            self.assertRaises(InvalidArgument, Table(**{option: LONG}).run, "k", self.fail)
            for name in ("run_many", "begin", "aio.begin"):
                with self.subTest(name):
                    self.assertEqual(self.count_warnings(lambda: CALLS[name](Table(**{option: LONG}))), 1)


if __name__ == "__main__":
    unittest.main()
