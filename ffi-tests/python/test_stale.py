"""Tests outdated results during a refresh, invalid results, pickled tables, and ``one_at_a_time``."""

import asyncio
import ctypes
import functools
import json
import multiprocessing
import os
import pickle
import queue
import tempfile
import threading
import unittest
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

from capi import DEFAULT, E_INVALID, E_NULL, LEAD, OK, REPLAYED, a_table, api, read, request
from stores import Sqlite, on_every_store
from support import PATIENCE, onceflight, python, until, until_waiting

Table, dedupe = onceflight.Table, onceflight.dedupe
LONG = 3600
STALE = {"ttl": 0.001, "stale_for": LONG}


class Query:
    """A function that blocks until the test supplies an outcome, and then returns or raises it."""

    def __init__(self, *outcomes):
        self.outcomes, self.calls = queue.Queue(), 0
        for outcome in outcomes:
            self.outcomes.put(outcome)

    def __call__(self, *_):
        self.calls += 1
        outcome = self.outcomes.get(timeout=PATIENCE)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def wait_for_refreshes():
    for thread in threading.enumerate():
        if thread.name == "onceflight-renew":
            thread.join(PATIENCE)


class InMemory:
    def table(self, **options):
        if not hasattr(self, "only"):
            self.only = Table(**options)
        return self.only

    def key(self):
        return os.urandom(8).hex()


class Cases:
    """Over a store, each ``table()`` stands for another process."""

    def test_one_caller_refreshes_and_none_waits(self):
        tables, key, query = [self.table(), self.table()], self.key(), Query("old")
        loads = [dedupe(table, scope="sales", **STALE)(query) for table in tables]
        loads[0](key)
        until(lambda: loads[0](key) == "old" and query.calls == 2, "the renewal")
        with ThreadPoolExecutor(4) as pool:
            self.assertEqual(set(pool.map(lambda number: loads[number % 2](key), range(20))), {"old"})
        self.assertEqual(query.calls, 2)
        query.outcomes.put("new")
        wait_for_refreshes()
        self.assertEqual(loads[1](key), "new")
        query.outcomes.put("newer")
        wait_for_refreshes()

    def test_a_failed_renewal_is_logged_and_the_old_result_stays(self):
        table, key = self.table(completed_ttl=LONG, renew_before=LONG), self.key()
        query = Query("old", OSError("no database"), OSError("no database"), "new", "newer")
        table.run(key, query)
        for _ in range(2):
            with self.assertLogs("onceflight") as log:
                self.assertEqual(table.run(key, query, background=True), "old")
                wait_for_refreshes()
            self.assertRegex("".join(log.output), f"{key}.*no database")
        for expected in ("old", "new"):
            self.assertEqual(table.run(key, query, background=True), expected)
            wait_for_refreshes()

    def test_coroutine_is_refreshed_by_a_task(self):
        table, key, calls = self.table(), self.key(), []

        async def main():
            gate = asyncio.Event()

            @dedupe(table, scope="sales", ttl=LONG, renew_before=LONG)
            async def load(key):
                calls.append(key)
                if len(calls) > 1:
                    await gate.wait()
                return len(calls)

            await load(key)
            self.assertEqual(await asyncio.gather(*(load(key) for _ in range(10))), [1] * 10)
            gate.set()
            await asyncio.gather(*onceflight._common.loops.tasks)
            self.assertEqual((len(calls), await load(key)), (2, 2))
            await asyncio.gather(*onceflight._common.loops.tasks)

        asyncio.run(main())

    def test_forget_drops_the_old_result(self):
        key = self.key()
        load = dedupe(self.table(), key=str, scope="sales", **STALE)(Query(1, 2, 3))
        load(key)
        load.forget(key)
        self.assertEqual((load(key), load.renew(key)), (2, 3))

    def test_refreshing_lead_can_read_the_old_response(self):
        table, key, options = self.table(), self.key(), {"ttl": LONG, "renew_before": LONG}
        with table.begin(key, **options) as lead:
            self.assertIsNone(lead.stale())
            lead.complete(b"old")
        with table.begin(key, **options) as lead:
            self.assertEqual((lead.stale().data, table.begin(key, **options).data), (b"old", b"old"))

    def test_invalid_result_is_recomputed_once(self):
        """A caller that finishes its validation late must not drop the new result, although it is the same path."""
        tables, key, runs = [self.table(), self.table()], self.key(), []
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        path, has_checked, is_made = Path(folder.name, "report"), threading.Event(), threading.Event()

        def make():
            runs.append(path.touch())
            return str(path)

        def slowly(found):
            exists = os.path.exists(found)
            has_checked.set()
            is_made.wait(PATIENCE)
            return exists

        for _ in range(2):
            tables[0].run(key, make, ttl=LONG, valid=os.path.exists)
        self.assertEqual(len(runs), 1)
        path.unlink()
        with ThreadPoolExecutor(1) as pool:
            late = pool.submit(tables[1].run, key, make, ttl=LONG, valid=slowly)
            has_checked.wait(PATIENCE)
            tables[0].run(key, make, ttl=LONG, valid=os.path.exists)
            is_made.set()
            self.assertEqual((late.result(), len(runs)), (str(path), 2))
        path.unlink()
        asyncio.run(tables[1].aio.run(key, make, ttl=LONG, valid=os.path.exists))
        self.assertEqual(len(runs), 3)

    def test_invalid_outdated_result_is_never_returned(self):
        table, key, query = self.table(), self.key(), Query(1, 2)
        options = {"ttl": LONG, "renew_before": LONG}
        table.run(key, query, **options)
        self.assertEqual(table.run(key, query, valid=lambda number: number > 1, background=True, **options), 2)
        self.assertEqual(table.run(key, query, background=True, **options), 2)  # This starts a refresh.
        with ThreadPoolExecutor(1) as pool:
            follower = pool.submit(table.run, key, query, valid=lambda number: number > 2, **options)
            until_waiting(table, 1)
            query.outcomes.put(3)
            self.assertEqual((follower.result(), query.calls), (3, 3))
        wait_for_refreshes()

    def test_one_at_a_time_excludes_other_callers(self):
        tables, key, inside, seen = [self.table(), self.table()], self.key(), [], []
        tables[0].run(key, str, ttl=LONG)  # A cached result under the same key must not affect the lock.

        def command(number):
            with tables[number % 2].one_at_a_time(key):
                inside.append(number)
                with self.assertRaises(onceflight.WouldDeadlock), tables[number % 2].one_at_a_time(key):
                    pass
                seen.append(len(inside))
                inside.pop()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(command, range(12)))
        self.assertEqual(seen, [1] * 12)
        with self.assertRaises(KeyError), tables[0].one_at_a_time(key):
            with ThreadPoolExecutor(1) as pool:
                entering = pool.submit(tables[1].one_at_a_time(key, timeout=0).__enter__)
                self.assertIsInstance(entering.exception(), onceflight.Timeout)
            raise KeyError
        with tables[1].one_at_a_time(key, timeout=0):
            pass

    def test_tasks_enter_one_at_a_time_in_their_order(self):
        table, key, steps = self.table(), self.key(), []

        async def command(number):
            async with table.aio.one_at_a_time(key):
                steps.append(number)
                await asyncio.sleep(0)
                steps.append(number)

        async def main():
            tasks = []
            async with table.aio.one_at_a_time(key):
                for number in range(4):
                    tasks.append(asyncio.ensure_future(command(number)))
                    while table.stats().waiting <= number:
                        await asyncio.sleep(0.001)
            await asyncio.gather(*tasks)

        asyncio.run(main())
        self.assertEqual(steps, [0, 0, 1, 1, 2, 2, 3, 3])


class Memory(InMemory, Cases, unittest.TestCase):
    def test_invalid_options_are_rejected_with_a_reason(self):
        for call, why in (
            (lambda: Table(at_most_once=True, stale_for=60), "repeats the work"),
            (lambda: dedupe(Table(at_most_once=True, completed_ttl=60), key=str, **STALE)(str), "repeats the work"),
            (lambda: dedupe(Table(), key=str, stale_for=60)(str), "pass a ttl"),
            (lambda: Table(stale_for=60).run("k", str), "pass a ttl"),
            (lambda: Table().run("k", str, ttl=60, stale_for=-1), "stale_for=-1"),
        ):
            with self.subTest(why), self.assertRaisesRegex(onceflight.InvalidArgument, why):
                call()
        self.assertRaisesRegex(TypeError, "plain function", Table().run, "k", str, valid=asyncio.sleep)


def count_in_worker(table, key, path):
    def work():
        with open(path, "a") as file:
            file.write("x")
        return (1, 2)

    return table.run(key, work), id(table), os.getpid()


@on_every_store
class Stores(Sqlite, Cases, unittest.TestCase):
    def test_a_renewal_that_cant_be_stored_leaves_the_old_result(self):
        table, query = self.table(completed_ttl=LONG, renew_before=LONG), Query("old", object(), "new")
        key = self.key()
        for _ in range(3):
            self.assertEqual(table.run(key, query, background=True), "old")
            wait_for_refreshes()

    def test_a_batch_replaces_a_stale_result(self):
        table, key = self.table(completed_ttl=LONG, renew_before=LONG), self.key()
        self.assertEqual((table.run(key, lambda: "old"), table.run_many([key], lambda _: ["new"])), ("old", ["new"]))
        self.assertEqual(table.run(key, lambda: "newer", background=True), "new")
        wait_for_refreshes()

    def test_at_most_once_rejects_valid(self):
        self.assertRaises(onceflight.InvalidArgument, self.table(at_most_once=True).run, "k", str, valid=bool)

    def test_table_can_be_sent_to_a_process_pool(self):
        table, key = self.table(serializer=json, completed_ttl=LONG), self.key()
        with tempfile.TemporaryDirectory() as directory:
            calls = Path(directory, "calls")
            with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as pool:
                results = list(pool.map(count_in_worker, [table] * 6, [key] * 6, [calls] * 6))
            self.assertEqual(([result for result, *_ in results], calls.read_text()), ([[1, 2]] * 6, "x"))
        self.assertEqual(len({tuple(where) for _, *where in results}), len({process for *_, process in results}))

    def test_old_result_survives_a_process_killed_during_a_refresh(self):
        table, key = self.table(lease=1, completed_ttl=LONG, renew_before=LONG), self.key()
        table.run(key, lambda: "old")
        program = (
            "import pickle, sys; table = pickle.loads(bytes.fromhex(sys.argv[1]));"
            "print(table.run(sys.argv[2], sys.stdin.read, background=True))"
        )
        with python("-c", program, pickle.dumps(table).hex(), key, stdin=-1) as child:
            self.assertEqual(child.stdout.readline(), "old\n")
            child.kill()
        results = set()
        refresh = functools.partial(table.run, key, lambda: "new", background=True)
        until(lambda: results.add(refresh()) or "new" in results, "another renewal")
        self.assertEqual(results, {"old", "new"})
        wait_for_refreshes()


class Pickling(Sqlite, unittest.TestCase):
    def test_pickle_preserves_a_relative_path_and_the_options(self):
        program = (
            "import os, pickle, sys, onceflight; os.chdir(os.path.dirname(sys.argv[1]));"
            "print(pickle.dumps(onceflight.Table('sqlite:a table.db', at_most_once=True)).hex())"
        )
        with python("-c", program, self.path) as child:
            with pickle.loads(bytes.fromhex(child.stdout.read())) as table:
                self.assertRaises(ZeroDivisionError, table.run, "k", lambda: 1 / 0)
        self.assertRaises(onceflight.Unknown, self.table(at_most_once=True).run, "k", str)

    def test_unavailable_store_fails_the_call_and_not_unpickling(self):
        table = self.table()
        packed = pickle.dumps(table).replace(b"a table.db", b"a/table.db")
        self.assertRaises(onceflight.OnceflightError, pickle.loads(packed).run, "k", str)


class CAbi(unittest.TestCase):
    def begin(self, table, raw_request):
        lead, response = ctypes.c_uint64(), ctypes.c_void_p()
        code = api.begin_request(table, ctypes.byref(raw_request), ctypes.byref(lead), ctypes.byref(response))
        api.response_free(response)
        return code, lead.value

    def test_default_request_uses_the_tables_staleness(self):
        raw_request, old = request(b"k", timeout_ms=0), ctypes.c_void_p()
        raw_request.stale_for_ms = raw_request.renew_before_ms = DEFAULT
        with a_table(completed_ttl_ms=1000 * LONG, renew_before_ms=1000 * LONG) as table:
            self.assertEqual(api.complete(table, self.begin(table, raw_request)[1], 200, b"old", 3), OK)
            code, lead = self.begin(table, raw_request)
            self.assertEqual((code, api.stale(table, lead, ctypes.byref(old))), (LEAD, OK))
            self.assertEqual((read(old), self.begin(table, raw_request)[0]), ((200, b"old"), REPLAYED))
            api.response_free(old)
            self.assertEqual((api.stale(table, lead, None), api.stale(None, lead, ctypes.byref(old))), (E_NULL,) * 2)

    def test_at_most_once_rejects_staleness(self):
        options = api.options_new()
        self.addCleanup(api.options_free, options)
        api.options_set_at_most_once(options, 1)
        api.options_set_completed_ttl_ms(options, 1000)
        api.options_set_stale_for_ms(options, 1)
        self.assertEqual(api.table_new(options, ctypes.byref(ctypes.c_void_p())), E_INVALID)


if __name__ == "__main__":
    unittest.main()
