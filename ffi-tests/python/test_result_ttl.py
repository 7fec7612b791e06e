"""Tests ``ttl=`` as a function of the result."""

import asyncio
import math
import threading
import unittest
import warnings
from datetime import timedelta
from decimal import Decimal
from unittest import mock

from test_stale import LONG, InMemory, Query, wait_for_refreshes

from onceflight import InvalidArgument, NotKept, Table, dedupe

from stores import Sqlite, on_every_store
from support import Thread, until, until_waiting

BRIEF = 0.001


def lifetime(token):
    """A token is a list of its name and its TTL."""
    return token[1]


class Cases:
    """The table's own TTL is long, so that a result that is wrongly cached with it stays."""

    def decorated(self, fn, ttl=lifetime, **options):
        return dedupe(self.table(completed_ttl=LONG), key=lambda: "k", scope=self.key(), ttl=ttl, **options)(fn)

    def calls(self, query, ttl):
        """Returns one blocking function for each way to pass a TTL function."""
        table, keys = self.table(completed_ttl=LONG), [self.key(), self.key()]

        async def query_async():
            return query()

        load_async = self.decorated(query_async, ttl)
        return [
            self.decorated(query, ttl),
            lambda: asyncio.run(load_async()),
            lambda: table.run(keys[0], query, ttl=ttl),
            lambda: asyncio.run(table.aio.run(keys[1], query_async, ttl=ttl)),
        ]

    def test_result_is_cached_for_its_own_ttl(self):
        query = Query()
        for call in self.calls(query, lifetime):
            for token in (["none", 0], ["expired", -5], ["brief", BRIEF]):
                query.outcomes.put(token)
                self.assertEqual(call(), token)
            query.outcomes.put(["lasting", LONG])
            until(lambda: call()[0] == "lasting")
            self.assertEqual([call()[0] for _ in range(3)], ["lasting"] * 3)
        self.assertEqual(query.calls, 16)

    def test_table_needs_no_ttl_of_its_own(self):
        table, key = self.table(completed_ttl=0), self.key()
        for duration in (LONG, timedelta(hours=1), math.inf, Decimal(LONG)):
            table.forget(key)
            self.assertEqual([table.run(key, Query(number), ttl=lambda _: duration) for number in (1, 2)], [1, 1])

    def test_function_is_not_called_for_an_exception_or_a_hit(self):
        query, ttl = Query(), mock.Mock(return_value=LONG)
        for call in self.calls(query, lambda token: ttl(token)):
            ttl.reset_mock()
            query.outcomes.put(OSError()), query.outcomes.put("token")
            self.assertRaises(OSError, call)
            self.assertEqual([call(), call(), ttl.mock_calls], ["token", "token", [mock.call("token")]])

    def test_failed_function_caches_nothing_and_every_caller_gets_the_result(self):
        table = self.table(completed_ttl=LONG)
        for outcome in (KeyError("expires_in"), None, "secret", True, math.nan):
            key, query, ttl = self.key(), Query(), mock.Mock(side_effect=[outcome])
            with self.subTest(outcome), self.assertLogs("onceflight") as log:
                callers = [Thread(table.run, key, query, ttl=lambda _: ttl())]
                until(lambda: query.calls)
                callers += [Thread(table.run, key, query, ttl=lambda _: ttl()) for _ in range(2)]
                until_waiting(table, 2)
                query.outcomes.put("token")
                self.assertEqual([caller.result() for caller in callers], ["token"] * 3)
                self.assertEqual(table.run(key, lambda: "new"), "new")
            (message,) = (line for line in log.output if key in line)
            self.assertIn("its ttl function failed", message)
            self.assertNotIn("secret", log.records[0].getMessage())

    def refresh(self, load, query):
        """Calls ``load`` until its result is stale and a refresh has ended."""
        calls = query.calls
        until(lambda: (load(), wait_for_refreshes(), query.calls > calls)[-1], "a refresh")

    def test_refresh_has_the_ttl_of_its_result(self):
        for background in (True, False):
            query = Query(["old", BRIEF], ["new", LONG])
            load = self.decorated(query, stale_for=LONG, background=background)
            load()
            self.refresh(load, query)
            self.assertEqual([load()[0], query.calls], ["new", 2])

    def test_refresh_without_a_ttl_removes_the_stale_result(self):
        async def query_async():
            return query()

        query = Query()
        load_async = self.decorated(query_async, stale_for=LONG, background=False)
        loads = [self.decorated(query, stale_for=LONG, background=background) for background in (True, False)]
        for load in (*loads, lambda: asyncio.run(load_async())):
            query.outcomes.put(["admin", BRIEF]), query.outcomes.put(["revoked", 0]), query.outcomes.put(OSError())
            load()
            self.refresh(load, query)
            self.assertRaises(OSError, load)

    def test_refresh_whose_function_fails_leaves_the_stale_result(self):
        query = Query(["old", BRIEF], ["error document"], OSError())
        load = self.decorated(query, stale_for=LONG, background=False)
        load()
        with self.assertLogs("onceflight"):
            self.refresh(load, query)
            self.assertEqual(load()[0], "old")

    def test_ttl_within_renew_before_is_not_refreshed_at_once(self):
        query = Query(["first", LONG], ["renewed", LONG])
        with mock.patch("onceflight._table.stale.logger") as logger:
            load = self.decorated(query, renew_before=2 * LONG, background=False)
            self.assertEqual([load()[0], load()[0], load.renew()[0], load()[0]], ["first"] * 2 + ["renewed"] * 2)
        self.assertEqual((query.calls, logger.mock_calls), (2, []))

    def test_renew_has_the_ttl_of_its_result(self):
        query = Query(["old", LONG], ["new", LONG], ["brief", BRIEF], ["next", LONG])
        load = self.decorated(query)
        self.assertEqual([load()[0], load.renew()[0], load()[0], load.renew()[0]], ["old", "new", "new", "brief"])
        until(lambda: load()[0] == "next")

    def test_renew_without_a_ttl_caches_nothing(self):
        query = Query(["old", LONG], ["none", 0], ["next", LONG], ["broken"], ["last", LONG])
        load = self.decorated(query)
        self.assertEqual([load()[0], load.renew()[0], load()[0]], ["old", "none", "next"])
        with self.assertLogs("onceflight"):
            self.assertEqual([load.renew()[0], load()[0]], ["broken", "last"])

    def test_renew_without_a_ttl_leaves_no_stale_result(self):
        for options in ({"stale_for": LONG}, {"renew_before": 1}):
            with self.subTest(options):
                load = self.decorated(Query(["old", LONG], ["none", 0], ["next", LONG]), **options)
                self.assertEqual([load()[0], load.renew()[0], load()[0]], ["old", "none", "next"])

    def test_forget_during_the_work_caches_nothing(self):
        table, key = self.table(), self.key()
        table.run(key, lambda: table.forget(key), ttl=lambda _: LONG)
        self.assertEqual(table.run(key, lambda: "new"), "new")

    def test_at_most_once_rejects_a_function(self):
        table = self.table(at_most_once=True, completed_ttl=LONG)
        self.assertRaises(InvalidArgument, dedupe, table, key=str, ttl=lifetime)
        self.assertRaises(InvalidArgument, table.run, "k", self.fail, ttl=lifetime)
        self.assertRaises(InvalidArgument, asyncio.run, table.aio.run("k", self.fail, ttl=lifetime))
        self.assertEqual(table.stats().leads, 0)


class Memory(InMemory, Cases, unittest.TestCase):
    def test_generators_reject_a_function(self):
        def words():
            yield "tea"

        async def words_async():
            yield "tea"

        for generator in (words, words_async):
            self.assertRaisesRegex(TypeError, "generator", self.decorated, generator)

    def test_coroutine_function_is_rejected(self):
        self.assertRaisesRegex(TypeError, "coroutine", self.table().run, "k", self.fail, ttl=asyncio.sleep)

    def test_batches_and_begin_reject_a_function(self):
        self.assertRaises(TypeError, self.table().run_many, ["k"], self.fail, ttl=lifetime)
        self.assertRaises(TypeError, self.table().begin, "k", ttl=lifetime)

    def test_overtaken_renew_without_a_ttl_leaves_the_newer_result(self):
        slow = Query()
        work = iter([lambda: ["old", LONG], slow, lambda: ["new", LONG]])
        load = self.decorated(lambda: next(work)())
        load()
        overtaken = Thread(load.renew)
        until(lambda: slow.calls)
        load.renew()
        slow.outcomes.put(["none", 0])
        self.assertEqual([overtaken.result()[0], load()[0]], ["none", "new"])

    def test_hit_within_half_of_a_short_ttl_skips_the_library(self):
        table = Table()
        load = dedupe(table, ttl=lifetime, renew_before=2 * LONG)(lambda: ["token", LONG])
        load()
        with mock.patch.object(table, "_probe", self.fail):
            self.assertEqual(load()[0], "token")


@on_every_store
class Stores(Sqlite, Cases, unittest.TestCase):
    def test_result_that_cannot_be_stored_has_its_own_ttl_too(self):
        table, key = self.table(), self.key()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            for ttl in (0, LONG):
                table.run(key, threading.Lock, ttl=lambda _: ttl)
        self.assertRaises(NotKept, table.run, key, self.fail)


if __name__ == "__main__":
    unittest.main()
