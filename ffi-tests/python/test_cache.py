"""Tests ``get``, ``insert`` and ``clear``, and the limits of an in-memory table."""

import asyncio
import sys
import threading
import unittest
import weakref
from unittest import mock

from onceflight import Closed, InvalidArgument, NotKept, Table, Timeout, TooLarge, Unknown, Unsupported, dedupe
from onceflight._objects import Objects
from onceflight._table import run

from stores import Sqlite
from support import PATIENCE, Thread, in_child, python, until, until_waiting

LONG = 3600


class Value:
    pass


class DirectAccess(Sqlite, unittest.TestCase):
    def test_inserted_object_reaches_every_kind_of_caller(self):
        table = Table(completed_ttl=LONG)
        for key in ("text", 7, ("user", 7), {"a": [1.5]}, "long" * 50_000):
            for value in (Value(), None, b"bytes"):
                table.insert(key, value)
                self.assertIs(table.get(key, "missing"), value)
                self.assertIs(table.run(key, self.fail), value)
                self.assertIs(table.run_many([key], self.fail)[0], value)
                self.assertIs(asyncio.run(table.aio.run(key, self.fail)), value)
        self.assertEqual((table.stats().leads, table.stats().completed), (0, 5))

    def test_get_neither_waits_nor_leads(self):
        table = Table(completed_ttl=LONG)
        self.assertEqual((table.get("k"), table.get("k", 0), table.stats().leads), (None, 0, 0))
        self.assertEqual(table.run("k", lambda: [table.get("k", "running")]), ["running"])
        self.assertEqual(table.get("k"), ["running"])
        table.begin("bytes").complete(b"paid", status=200)
        self.assertEqual(table.get("bytes").data, b"paid")

    def test_running_flight_serves_followers_without_overwriting(self):
        for write, cached in ((lambda table: table.insert("k", "inserted"), "inserted"), (Table.clear, None)):
            table, followers = Table(completed_ttl=LONG), []

            def work():
                followers.append(Thread(table.run, "k", self.fail))
                until_waiting(table, 1)
                write(table)
                return "computed"

            self.assertEqual((table.run("k", work), followers[0].result()), ("computed", "computed"))
            self.assertEqual((table.get("k"), table.run("k", lambda: None)), (cached, cached))

    def test_insert_survives_a_leader_at_any_step(self):
        # The leader reads the clock after it has taken the lead, and before it registers that lead in `Objects`.
        for owner, step in ((run, "monotonic"), (Objects, "settled")):
            table, original = Table(completed_ttl=LONG), getattr(owner, step)
            with mock.patch.object(owner, step, lambda *args: (table.insert("k", "inserted"), original(*args))[1]):
                self.assertEqual(table.run("k", lambda: "computed"), "computed")
            self.assertEqual((table.run("k", self.fail), table.get("k")), ("inserted", "inserted"), step)

    def test_no_write_is_lost_under_contention(self):
        table, done = Table(completed_ttl=LONG), threading.Event()
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)

        def read():
            while not done.is_set():
                table.run("k", lambda: "computed")

        readers = [Thread(read) for _ in range(2)]
        try:
            for number in range(500):
                table.forget("k")
                table.insert("k", number)
                self.assertEqual((table.get("k"), table.run("k", self.fail)), (number, number))
        finally:
            done.set()
            for reader in readers:
                reader.result()

    def test_inserted_value_expires_and_is_refreshed(self):
        table = Table(completed_ttl=0.001, stale_for=LONG)
        table.insert("k", "old")
        seen = set()
        until(lambda: seen.add(table.run("k", lambda: table.get("k") + " and new")) or len(seen) == 2, "the refresh")
        self.assertEqual(seen, {"old", "old and new"})
        table, value = Table(completed_ttl=0.001), Value()
        table.insert("k", value)
        value = weakref.ref(value)
        until(lambda: value() is None and table.get("k") is None, "the expiry")

    def test_clear_frees_results_and_blocked_keys(self):
        table = Table(completed_ttl=LONG, at_most_once=True)
        value = weakref.ref(table.run("done", Value))
        self.assertRaises(ZeroDivisionError, table.run, "blocked", lambda: 1 / 0)
        self.assertRaises(Unknown, table.run, "blocked", str)
        table.clear()
        self.assertEqual((value(), table.stats().completed_bytes, table.run("blocked", str)), (None, 0, ""))

    def test_clear_gives_new_readers_a_new_stream(self):
        table, rows = Table(), ["old"]
        read = dedupe(table)(lambda: (yield from list(rows) * 2))
        first = read()
        next(first)
        rows[0] = "new"
        table.clear()
        self.assertEqual((list(read()), list(first)), (["new", "new"], ["old"]))

    def test_clear_does_not_release_a_lock(self):
        table = Table()
        with table.one_at_a_time("k"):
            table.clear()
            self.assertRaises(Timeout, Thread(table.one_at_a_time("k", timeout=0).__enter__).result)
        table.close()
        self.assertRaises(Closed, table.one_at_a_time("k").__enter__)

    def test_rejected_insert_changes_nothing(self):
        self.assertRaisesRegex(InvalidArgument, "completed_ttl", Table().insert, "k", 1)
        table = Table(completed_ttl=LONG, max_completed_bytes=10_000)
        table.insert("k", 1)
        self.assertRaisesRegex(TooLarge, "max_completed_bytes", table.insert, "k", bytes(10_000))
        self.assertEqual(table.get("k"), 1)
        table.close()
        self.assertRaises(Closed, table.insert, "k", 2)
        self.assertRaises(Closed, table.get, "k")

    def test_forked_child_has_an_empty_table(self):
        table = Table(completed_ttl=LONG)
        table.insert("k", 1)
        self.assertEqual(in_child(lambda: (table.insert("j", 2), table.get("j"), table.get("k"))), "(None, 2, None)")

    def test_store_rejects_direct_access_and_names_an_alternative(self):
        table = self.table()
        self.assertRaisesRegex(Unsupported, "look_up", table.get, "k")
        self.assertRaisesRegex(Unsupported, "forget.*run", table.insert, "k", 1)
        self.assertRaisesRegex(Unsupported, "evict_scope", table.clear)


class Limits(unittest.TestCase):
    def test_lost_flights_are_not_in_flight(self):
        table = Table()
        for key in range(3000):
            table.begin(key).abandon()
        self.assertEqual(table.stats().in_flight, 0)
        self.assertEqual([table.begin(key).details().attempt for key in (0, 2999)], [1, 2])

    def test_result_has_no_default_size_limit(self):
        table, large = Table(completed_ttl=LONG), bytes(17 << 20)
        table.begin("bytes").complete(large)
        table.run("object", lambda: large)
        self.assertEqual((len(table.begin("bytes")), len(table.run("object", self.fail))), (len(large),) * 2)

    def test_oversized_result_is_not_repeated_with_at_most_once(self):
        table, followers = Table(completed_ttl=LONG, at_most_once=True, max_completed_bytes=10_000), []

        def work():
            followers.append(Thread(table.run, "k", self.fail))
            until_waiting(table, 1)
            return bytes(20_000)

        with self.assertLogs("onceflight"):
            self.assertIs(table.run("k", work), followers[0].result())
        self.assertRaisesRegex(NotKept, "max_completed_bytes", table.run, "k", self.fail)
        self.assertRaises(NotKept, table.run, "k", self.fail, timeout=1)
        self.assertRaises(NotKept, table.get, "k")

    def test_keys_fingerprints_and_results_share_the_byte_limit(self):
        for key, fingerprint, result in ((4000, 0, 0), (0, 4000, 0), (2000, 2000, 2000)):
            table = Table(completed_ttl=LONG, max_completed_bytes=100_000)
            for number in range(200):
                table.run((number, bytes(key)), lambda: bytes(result), fingerprint=bytes(fingerprint + 1))
            stats = table.stats()
            self.assertTrue(90_000 < stats.completed_bytes <= 100_000, stats)
            self.assertLessEqual(stats.completed, 100_000 // (key + fingerprint + result))
            self.assertEqual(stats.replayed, 0)

    def test_at_most_once_without_a_ttl_warns_once(self):
        program = (
            "from onceflight import Table; Table(at_most_once=True, completed_ttl=60); Table();"
            "table = Table(at_most_once=True); table.run(1, str); table.run(2, str)"
        )
        with python("-c", program) as process:
            self.assertRegex(process.communicate(timeout=PATIENCE)[1], r"^.*at_most_once.*(TTL|ttl).*\n$")


if __name__ == "__main__":
    unittest.main()
