"""Tests ``run_many``, and the operations on all keys of a scope."""

from __future__ import annotations

import asyncio
import itertools
import json
import sqlite3
import threading
import unittest
import uuid
from collections import namedtuple
from types import SimpleNamespace
from typing import Any, Callable
from unittest import mock

import wsgi_servers

from onceflight._table import many, to_thread

from stores import PATIENCE, Sqlite, Thread, on_every_store
from support import onceflight, python, until_waiting


def doubled(keys: list[str]) -> list[str]:
    return [key * 2 for key in keys]


def never(keys: list[str]) -> list[str]:
    raise AssertionError(f"the work was done for {keys}")


class Slotted:
    __slots__ = ("id",)

    def __init__(self, number: int) -> None:
        self.id = number


class Array:
    """A sequence that is not registered as one."""

    def __len__(self) -> int:
        return 2

    def __getitem__(self, index: int) -> str:
        return ["x", "y"][index]


class Frame(Array):
    """Iterates over the names of its columns, as a dataframe does."""

    columns = ("x", "y")


class Cases:
    """These tests run both in memory and over a store."""

    def open(self, **options: Any) -> onceflight.Table:
        raise NotImplementedError

    def test_results_may_be_any_sequence_or_iterator(self):
        for result in (("x", "y"), iter("xy"), Array(), {1: "x", 2: "y"}.values()):
            keys = [uuid.uuid4(), uuid.uuid4()]
            self.assertEqual(self.open().run_many(keys, lambda _: result), ["x", "y"])

    def test_function_that_reorders_its_keys_must_return_a_dict(self):
        def sorting(make_results):
            return lambda keys: keys.sort() or make_results(keys)

        table = self.open(completed_ttl=60)
        for make_results in (doubled, lambda keys: iter(doubled(keys))):
            self.assertRaisesRegex(ValueError, "reordered.*dict", table.run_many, ["b", "a"], sorting(make_results))
        by_key = sorting(lambda keys: dict(zip(keys, doubled(keys))))
        self.assertEqual(table.run_many(["b", "a"], by_key), ["bb", "aa"])
        self.assertEqual(table.run_many(["d", "c"], sorting(lambda keys: [None] * len(keys))), [None, None])
        self.assertEqual(table.run_many(["f", "e"], lambda keys: doubled([keys.pop(0), keys.pop(0)])), ["ff", "ee"])

    def test_rows_in_another_order_are_rejected(self):
        database = sqlite3.connect(":memory:")
        self.addCleanup(database.close)
        database.row_factory = sqlite3.Row
        user = namedtuple("User", "name user_id")
        for keys, rows in (
            ([2, 1], [(1, "Ada"), (2, "Bob")]),
            (["2", "1"], [{"id": 1}, {"id": 2}]),
            ([2, 1], [SimpleNamespace(pk=1), SimpleNamespace(pk=2)]),
            ([2, 1], [Slotted(1), Slotted(2)]),
            ([2, 1], [user("Ada", 1), user("Bob", 2)]),
            ([2, 1], database.execute("SELECT 'Ada', 1 AS id UNION ALL SELECT 'Bob', 2").fetchall()),
            (["tea", "milk"], [(400, "milk"), (300, "tea")]),
            ([70002, 70001], [{"number": 70001}, {"number": 70002}]),
            ([("user", 2), ("user", 1)], [{"id": 1, "role": "user"}, {"id": 2, "role": "user"}]),
        ):
            with self.subTest(rows):
                table = self.open(completed_ttl=60, scope=uuid.uuid4().hex)
                self.assertRaisesRegex(ValueError, "another order.*dict", table.run_many, keys, lambda _: rows)
                self.assertEqual(table.run_many(keys, lambda _: ["a", "b"]), ["a", "b"])

    def test_results_that_mention_other_keys_are_accepted(self):
        for results in (
            [2, 1],
            [(2,), (1,)],
            [[2, 5], [1, 5]],
            [{"stock": 2}, {"stock": 1}],
            [{"deputy_id": 2, "id": 1}, {"deputy_id": 1, "id": 2}],
            [{"id": 2}, None],
            {1: {"id": 2}, 2: {"id": 1}},
        ):
            with self.subTest(results):
                expected = list(results.values()) if isinstance(results, dict) else results
                self.assertEqual(self.open(scope=uuid.uuid4().hex).run_many([1, 2], lambda _: results), expected)

    def test_nothing_happened_releases_only_a_single_key_batch(self):
        def decline(keys):
            raise onceflight.NothingHappened

        table = self.open(at_most_once=True, completed_ttl=60)
        for keys in (["a", "b"], ["c"]):
            self.assertRaises(onceflight.NothingHappened, table.run_many, keys, decline)
        results = table.run_many(["a", "b", "c"], doubled, return_exceptions=True)
        self.assertEqual([type(each) for each in results], [onceflight.Unknown, onceflight.Unknown, str])

    def test_each_key_gets_the_same_outcome_as_with_run(self: Any) -> None:
        table, calls = self.open(completed_ttl=3600), []
        table.run("done", lambda: {"sum": 7})
        table.run("paid", lambda: "3 teas", fingerprint="3 teas")

        def work(keys: list[Any]) -> list[Any]:
            calls.append(keys)
            return [[key] for key in keys]

        keys = ["new", "done", 7, "new", "paid", "last"]
        self.assertRaises(onceflight.Mismatch, table.run_many, keys, work)
        *found, mismatch, last = table.run_many(keys, never, return_exceptions=True)
        self.assertEqual([*found, last], [["new"], {"sum": 7}, [7], ["new"], ["last"]])
        self.assertIsInstance(mismatch, onceflight.Mismatch)
        self.assertEqual(calls, [["new", 7, "last"]])
        self.assertEqual(table.run_many(["paid"], never, fingerprints=["3 teas"]), ["3 teas"])
        self.assertEqual(table.run("last", lambda: "again"), ["last"])
        self.assertEqual(table.run_many(iter("ab"), lambda keys: {"b": 2, "a": 1}), [1, 2])
        self.assertEqual(table.run_many([], never), [])
        one, other = table.run_many(["new", "new"], never, copy=True)
        self.assertIsNot(one, other)
        self.assertEqual((table.stats().in_flight, table.stats().stale), (0, 0))

    def test_a_repeated_key_with_another_fingerprint_is_rejected(self: Any) -> None:
        table = self.open()
        first, other = table.run_many(["a", "a"], doubled, fingerprints=["tea", "milk"], return_exceptions=True)
        self.assertEqual(first, "aa")
        self.assertIsInstance(other, onceflight.Mismatch)

    def test_wrong_results_are_rejected_and_not_cached(self: Any) -> None:
        table = self.open(completed_ttl=3600)
        wrong: list[tuple[Any, type[Exception], str]] = [
            ([1], ValueError, "1 results for 2 keys"),
            ({"a": 1}, ValueError, "no result for the key 'b'"),
            (None, TypeError, "one result for each key"),
            ("xy", TypeError, "one result for each key"),
            (Frame(), TypeError, "one result for each key"),
        ]
        for result, kind, text in wrong:
            self.assertRaisesRegex(kind, text, table.run_many, ["a", "b"], lambda _, result=result: result)
        self.assertEqual(table.run_many(["a", "b"], doubled), ["aa", "bb"])
        self.assertRaisesRegex(TypeError, "list of keys", table.run_many, "ab", doubled)
        self.assertRaisesRegex(ValueError, "1 fingerprints", table.run_many, ["a", "b"], doubled, fingerprints=["x"])

    def test_at_most_once_blocks_keys_whose_work_may_have_happened(self: Any) -> None:
        table = self.open(at_most_once=True, completed_ttl=60)

        def raises(kind: type[BaseException]) -> Callable[[list[str]], list[str]]:
            def work(keys: list[str]) -> list[str]:
                raise kind("no answer from the bank")

            return work

        for kind in (RuntimeError, KeyboardInterrupt):
            keys = [f"{kind.__name__} {number}" for number in range(3)]
            self.assertRaises(kind, table.run_many, keys, raises(kind))
            blocked = table.run_many(keys, never, return_exceptions=True)
            self.assertEqual([type(each) for each in blocked], [onceflight.Unknown] * 3)
        self.assertRaises(onceflight.NothingHappened, table.run_many, ["a"], raises(onceflight.NothingHappened))
        self.assertEqual(table.run_many(["a", "b"], doubled), ["aa", "bb"])

    def test_batch_computes_its_own_keys_before_it_waits(self: Any) -> None:
        table, calls = self.open(completed_ttl=0), []
        leads, release = threading.Event(), threading.Event()

        def slow(keys: list[str]) -> list[str]:
            leads.set()
            assert release.wait(PATIENCE)
            return doubled(keys)

        other = Thread(table.run_many, ["a", "b"], slow)
        self.assertTrue(leads.wait(PATIENCE))
        cancelled = table.begin("c")

        def work(keys: list[str]) -> list[str]:
            calls.append(keys)
            if keys == ["d"]:
                release.set()
                other.result()
                cancelled.cancel()
            return doubled(keys)

        self.assertEqual(table.run_many(["b", "c", "d", "a"], work), ["bb", "cc", "dd", "aa"])
        self.assertEqual(calls, [["d"], ["c"]])

    def test_wait_times_out(self: Any) -> None:
        table = self.open()
        with table.begin("busy"):
            for timeout in (0, 0.12):
                late, own = table.run_many(["busy", "own"], doubled, timeout=timeout, return_exceptions=True)
                self.assertEqual((type(late), own), (onceflight.Timeout, "ownown"))
        with self.assertRaises(onceflight.WouldDeadlock):
            table.run_many(["a", "b"], lambda keys: table.run_many(keys, never))

    def test_overlapping_tasks_compute_each_key_once(self: Any) -> None:
        table, done = self.open(completed_ttl=3600), []
        keys = [str(number) for number in range(60)]

        async def work(missing: list[str]) -> list[str]:
            done.extend(missing)
            await asyncio.sleep(0)
            return doubled(missing)

        async def main() -> list[list[str]]:
            return await asyncio.gather(*(table.aio.run_many(part, work) for part in parts))

        parts = [keys[:40], keys[:19:-1], keys[::3]]
        self.assertEqual(asyncio.run(main()), [doubled(part) for part in parts])
        self.assertCountEqual(done, keys)

    def test_a_callback_can_drive_the_coroutine_without_a_task(self: Any) -> None:
        table = self.open()

        async def work(keys: list[str]) -> list[str]:
            return doubled(keys)

        async def main() -> list[str]:
            call, done = table.aio.run_many(["a", "b"], work), asyncio.get_running_loop().create_future()

            def step(_: object = None) -> None:
                try:
                    call.send(None).add_done_callback(step)
                except StopIteration as end:
                    done.set_result(end.value)
                except Exception as error:
                    done.set_exception(error)

            asyncio.get_running_loop().call_soon(step)
            return await done

        self.assertEqual(asyncio.run(main()), ["aa", "bb"])

    def test_cancelled_task_releases_its_keys(self: Any) -> None:
        table = self.open()

        async def main() -> None:
            started = asyncio.Event()

            async def endless(keys: list[str]) -> None:
                started.set()
                await asyncio.Event().wait()

            task = asyncio.ensure_future(table.aio.run_many(["a", "b"], endless))
            await started.wait()
            task.cancel()
            await asyncio.wait([task])

        asyncio.run(main())
        self.assertEqual(table.run_many(["a", "b"], doubled, timeout=PATIENCE), ["aa", "bb"])

    def test_large_batch_lets_other_tasks_run(self: Any) -> None:
        table, keys = self.open(completed_ttl=3600), [str(number) for number in range(100)]
        steps_per_turn = [0]

        def counted(function: Callable[..., Any]) -> Callable[..., Any]:
            def call(*arguments: Any) -> Any:
                # The function's results are taken in one turn: see the next test.
                is_result = len(arguments) == 2 and isinstance(arguments[1], str)
                steps_per_turn[-1] += not is_result
                return function(*arguments)

            return call

        async def main() -> list[str]:
            task = asyncio.ensure_future(table.aio.run_many(keys, doubled))
            while not task.done():
                steps_per_turn.append(0)
                await asyncio.sleep(0)
            return await task

        table._name = counted(table._name)
        with mock.patch.object(many, "KEYS_PER_TURN", 10):
            with mock.patch.object(many.Run, "advance", counted(many.Run.advance)):
                for kind in ("misses", "hits"):
                    self.assertEqual(asyncio.run(main()), doubled(keys))
                    self.assertEqual(max(steps_per_turn), 10, kind)

    def test_results_are_taken_before_another_task_can_change_them(self: Any) -> None:
        table, keys = self.open(completed_ttl=3600), list("abcdefg")

        def work(missing: list[str]) -> list[list[str]]:
            rows = [[key] for key in missing]
            for row in rows:
                asyncio.get_running_loop().call_soon(row.clear)
            return rows

        with mock.patch.object(many, "KEYS_PER_TURN", 2):
            asyncio.run(table.aio.run_many(keys, work, copy=True))
        self.assertEqual(table.run_many(keys, never, copy=True), [[key] for key in keys])

    def test_task_that_is_cancelled_between_keys_neither_repeats_nor_blocks_work(self: Any) -> None:
        sleep = asyncio.sleep
        keys = list("abcdefg")

        def work(missing: list[str]) -> list[str]:
            done.extend(missing)
            return doubled(missing)

        async def pause(seconds: float) -> None:
            if next(pauses_left) == 0:
                asyncio.current_task().cancel()
            await sleep(seconds)

        stages = set()
        for cancelled_pause in itertools.count():
            table, done = self.open(at_most_once=True, completed_ttl=3600), []
            pauses_left = itertools.count(cancelled_pause, -1)
            table.run_many(keys[:1], work)
            with mock.patch.object(many, "KEYS_PER_TURN", 2), mock.patch.object(asyncio, "sleep", pause):
                try:
                    asyncio.run(table.aio.run_many(keys, work))
                    break
                except asyncio.CancelledError:
                    stages.add(len(done))
            self.assertEqual(table.run_many(keys, work, timeout=PATIENCE), doubled(keys))
            self.assertCountEqual(done, keys)
        # Only a table with a store pauses after the work, while it passes on the store's replies.
        self.assertEqual(stages, {1, len(keys)} if table._durable else {1})

    def test_task_with_one_key_starts_no_thread(self: Any) -> None:
        table = self.open(completed_ttl=3600)
        lead = table.begin("busy")

        async def main() -> None:
            self.assertEqual(await table.aio.run_many(["a"], doubled), ["aa"])
            self.assertEqual(await table.aio.run_many(["a", "a"], never), ["aa", "aa"])
            for timeout in (0, 0.01):
                (late,) = await table.aio.run_many(["busy"], never, timeout=timeout, return_exceptions=True)
                self.assertIsInstance(late, onceflight.Timeout)
            follower = asyncio.ensure_future(table.aio.run_many(["busy"], doubled))
            await asyncio.sleep(0)
            lead.cancel()
            self.assertEqual(await follower, ["busybusy"])

        with mock.patch.object(to_thread, "start_thread", self.fail):
            asyncio.run(main())

    def test_task_with_one_key_cannot_wait_for_itself(self: Any) -> None:
        table = self.open()

        async def recurse(keys: list[str]) -> list[Any]:
            return await table.aio.run_many(keys, never, return_exceptions=True)

        self.assertRaises(onceflight.WouldDeadlock, asyncio.run, table.aio.run_many(["a"], recurse))


class InMemory(Cases, unittest.TestCase):
    def open(self, **options: Any) -> onceflight.Table:
        return onceflight.Table(**options)

    def test_a_batch_that_is_working_delays_no_takeover(self) -> None:
        table = self.open(offer=3600)
        lead = table.begin("followed")

        def work(keys: list[str]) -> list[str]:
            if keys == ["own"]:
                follower = Thread(lambda: table.run("followed", lambda: "taken over", timeout=PATIENCE))
                until_waiting(table, 2)
                lead.cancel()
                follower.result()
            return doubled(keys)

        self.assertEqual(table.run_many(["own", "followed"], work), ["ownown", "taken over"])


@on_every_store
class OverAStore(Cases, Sqlite, unittest.TestCase):
    def open(self, **options: Any) -> onceflight.Table:
        table: onceflight.Table = self.table(**{"scope": uuid.uuid4().hex, "store_timeout": PATIENCE, **options})
        return table

    def test_oversized_result_reaches_only_its_leader(self) -> None:
        table = self.open(max_response_len=300)
        with self.assertWarnsRegex(Warning, "max_response_len"):
            self.assertEqual(table.run_many(["a", "b" * 200], doubled), ["aa", "b" * 400])
        small, large = table.run_many(["a", "b" * 200], never, return_exceptions=True)
        self.assertEqual((small, type(large)), ("aa", onceflight.NotKept))

    def test_outdated_results_are_recomputed_together(self) -> None:
        table, calls = self.open(), []

        class Newer:
            dumps = staticmethod(json.dumps)

            @staticmethod
            def loads(data: bytes) -> Any:
                if b"old" in data:
                    raise onceflight.typed_json.Outdated("its class has changed")
                return json.loads(data)

        def work(keys: list[str]) -> list[str]:
            calls.append(keys)
            return doubled(keys)

        table.run_many("a b c".split(), lambda _: ["old", "kept", "old"])
        with self.assertLogs("onceflight"):
            self.assertEqual(table.run_many("a b c".split(), work, serializer=Newer), ["aa", "kept", "cc"])
        self.assertEqual(calls, [["a", "c"]])

    def test_evicted_lead_returns_stale_with_its_value(self) -> None:
        table = self.open()
        stale, kept = table.run_many(
            ["a", "b"], lambda keys: table.evict("a") and doubled(keys), return_exceptions=True
        )
        self.assertEqual((type(stale), stale.value, kept), (onceflight.Stale, "aa", "bb"))

    def test_the_keys_of_a_tenant_are_listed_and_dropped(self) -> None:
        ada, bob = uuid.uuid4().hex, uuid.uuid4().hex
        table = self.open(scope=ada)
        self.assertEqual(table.run_many(["a", "b"], doubled), ["aa", "bb"])
        self.assertEqual(self.open(scope=bob).run("a", lambda: "his own"), "his own")
        self.assertRaisesRegex(TypeError, "scope", table.evict_scope, None)
        if self.url.startswith("memcached"):
            self.assertRaises(onceflight.Unsupported, table.evict_scope, ada)
            return
        self.assertCountEqual([record.key for record in table.list_scope(ada)], [b"a", b"b"])
        self.assertEqual([len(table.records()), len(table.list_scope(ada, 1))], [2, 1])
        self.assertEqual(table.evict_scope(ada), 2)
        self.assertEqual([len(table.list_scope(scope)) for scope in (ada, bob)], [0, 1])


class StoreOutage(Sqlite, unittest.TestCase):
    def test_results_are_saved_once_the_store_recovers(self) -> None:
        table, lockers = self.table(store_timeout=0.5, at_most_once=True), []
        keys = [str(number) for number in range(200)]

        def work(missing: list[str]) -> list[str]:
            lockers.append(self.locked())
            return doubled(missing)

        unsaved = table.run_many(keys, work, return_exceptions=True)
        self.assertEqual({type(each) for each in unsaved}, {onceflight.Unrecorded})
        self.assertEqual([each.value for each in unsaved], doubled(keys))
        lockers[0].stdin.close()
        lockers[0].stdin = None  # Otherwise communicate() would flush the closed pipe.
        self.assertEqual(self.table(store_timeout=PATIENCE).run_many(keys, never, timeout=PATIENCE), doubled(keys))


IN_DJANGO = """
import logging, sys
import django
from django.conf import settings
from onceflight import Table

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()
logging.basicConfig(format="%(message).17s", stream=sys.stdout)
from django.db import connection, transaction

def work(keys):
    connection.cursor().execute("INSERT INTO orders VALUES (7)")
    return keys

connection.cursor().execute("CREATE TABLE orders (number INTEGER)")
with transaction.atomic():
    print(len(Table(sys.argv[1], store_timeout=60).run_many(range(1000), work)), connection.execute_wrappers)
"""


@unittest.skipUnless(wsgi_servers.python(), "no Django")
class InATransaction(Sqlite, unittest.TestCase):
    def test_many_keys_warn_once_and_nest_no_calls(self) -> None:
        with python("-c", IN_DJANGO, self.url, program=wsgi_servers.python()) as child:
            self.assertEqual(child.communicate(timeout=PATIENCE), ("the work of a run\n1000 []\n", ""))
