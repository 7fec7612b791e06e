"""Tests where refreshes of outdated results run, how many run concurrently, and ``renew``."""

import asyncio
import itertools
import sys
import threading
import time
import unittest
import warnings
from unittest import mock

from test_stale import LONG, InMemory, Query, wait_for_refreshes

from onceflight import Cancelled, Table, dedupe
from onceflight._common import loops
from onceflight._table import background, refresh_slots
from onceflight._table.refresh_slots import Slots

from stores import Sqlite, on_every_store
from support import Thread, until, until_waiting

ALWAYS_STALE = {"ttl": LONG, "renew_before": LONG}
IN_BACKGROUND = {**ALWAYS_STALE, "background": True}


class Cases:
    def decorated(self, fn, **options):
        return dedupe(self.table(), key=lambda: "k", scope=self.key(), **options)(fn)

    def test_foreground_refresh_runs_on_its_caller_while_others_get_the_old_result(self):
        results = []

        def query():
            results.append(Thread(load).result() if results else "first")
            return threading.get_ident(), len(results)

        load = self.decorated(query, **ALWAYS_STALE)
        me = threading.get_ident()
        self.assertEqual([load(), load(), results], [(me, 1), (me, 2), ["first", (me, 1)]])

    def test_foreground_refresh_runs_in_its_callers_task(self):
        tasks = []

        async def query():
            tasks.append(asyncio.current_task())
            if len(tasks) == 3:
                raise OSError("no database")
            return len(tasks)

        async def main():
            load = self.decorated(query, **ALWAYS_STALE)
            self.assertEqual([await load() for _ in range(4)], [1, 2, 2, 4])
            self.assertEqual(set(tasks), {asyncio.current_task()})

        with self.assertLogs("onceflight"):
            asyncio.run(main())

    def test_refreshes_of_run_read_a_loops_variable_in_time(self):
        table, keys = self.table(), [self.key() for _ in range(3)]
        rounds = [[table.run(key, lambda: [key, number], **ALWAYS_STALE) for key in keys] for number in range(2)]
        self.assertEqual(rounds[1], [[key, 1] for key in keys])

        async def refresh_in_task():
            return [await table.aio.run(key, lambda: asyncio.sleep(0, [key, 2]), **ALWAYS_STALE) for key in keys]

        self.assertEqual(asyncio.run(refresh_in_task()), [[key, 2] for key in keys])

    def test_failed_foreground_refresh_returns_the_old_result(self):
        load = self.decorated(Query("old", OSError("no database"), "new"), **ALWAYS_STALE)
        with self.assertLogs("onceflight") as log:
            self.assertEqual([load(), load(), load()], ["old", "old", "new"])
        self.assertIn("no database", str(log.output))

    def test_failed_early_refresh_does_not_return_an_expired_result(self):
        def query():
            if next(calls) == 0:
                return "old"
            time.sleep(0.25)  # The old result expires in this time.
            raise OSError("no database")

        calls = itertools.count()
        load = self.decorated(query, ttl=0.2, renew_before=0.2)
        self.assertEqual(load(), "old")
        self.assertRaises(OSError, load)

    def test_follower_of_a_failed_refresh_gets_its_exception(self):
        table, key, followers = self.table(), self.key(), []

        def refresh():
            followers.append(Thread(lambda: table.run(key, self.fail)))
            until_waiting(table, 1)
            raise OSError("no database")

        table.run(key, lambda: "old", ttl=0.001, stale_for=LONG)
        with self.assertLogs("onceflight"):
            until(lambda: table.run(key, refresh, ttl=LONG, stale_for=LONG) and followers, "a refresh")
        self.assertRaises(OSError, followers[0].result)

    def test_refresh_with_a_ttl_of_zero_leaves_the_old_result(self):
        table, key = self.table(completed_ttl=LONG, renew_before=LONG), self.key()
        table.run(key, lambda: "old")
        self.assertEqual(table.run(key, lambda: "not cached", ttl=0), "not cached")
        self.assertEqual(table.run(key, lambda: "new", background=True), "old")
        wait_for_refreshes()

    def test_uncacheable_refresh_leaves_the_old_result(self):
        load = self.decorated(Query("old", iter([]), OSError()), **ALWAYS_STALE)
        with self.assertLogs("onceflight"):
            self.assertEqual([load(), list(load()), load()], ["old", [], "old"])

    def test_refresh_threads_are_bounded(self):
        table, keys, query = self.table(), [self.key() for _ in range(5)], Query()
        for key in keys:
            table.run(key, lambda: "old", **IN_BACKGROUND)
        with mock.patch.object(background, "_slots", Slots(2)):
            for batch in (keys, keys[2:]):
                self.assertEqual({table.run(key, query, **IN_BACKGROUND) for key in batch}, {"old"})
                self.assertEqual([thread.name for thread in threading.enumerate()].count("onceflight-renew"), 2)
                query.outcomes.put("new"), query.outcomes.put("new")
                wait_for_refreshes()
        self.assertEqual(query.calls, 4)

    def test_refresh_tasks_are_bounded(self):
        table, keys = self.table(), [self.key() for _ in range(5)]

        async def main():
            gate = asyncio.Event()
            for key in keys:
                await table.aio.run(key, lambda: "old", **IN_BACKGROUND)
                self.assertEqual(await table.aio.run(key, gate.wait, **IN_BACKGROUND), "old")
            self.assertEqual(len(loops.tasks), 2)
            gate.set()
            await asyncio.gather(*loops.tasks)

        with mock.patch.object(background, "_slots", Slots(2)):
            asyncio.run(main())
            self.assertTrue(background._slots.has_room())

    def clock(self):
        """Replaces the clock of the slots with one that stands still, at ``now``."""
        clock = mock.Mock(now=0)
        patch = mock.patch.object(refresh_slots, "monotonic", lambda: clock.now)
        patch.start()
        self.addCleanup(patch.stop)
        return clock

    def test_hung_tasks_stop_counting_after_their_lease(self):
        table, clock = self.table(lease=10, max_lead=10), self.clock()

        async def main():
            gate = asyncio.Event()

            async def start_refreshes():
                for key in [self.key() for _ in range(3)]:
                    await table.aio.run(key, lambda: "old", **IN_BACKGROUND)
                    self.assertEqual(await table.aio.run(key, gate.wait, **IN_BACKGROUND), "old")
                return len(loops.tasks)

            for clock.now, running in ((0, 2), (9, 2), (10, 4), (20, 5), (29, 5)):
                self.assertEqual(await start_refreshes(), running)
            with self.assertLogs("onceflight") as log:
                clock.now = 30
                self.assertEqual(await start_refreshes(), 5)
            self.assertIn("5 background refreshes are running, and none has finished for 30 s", log.output[0])
            gate.set()
            self.assertEqual(await asyncio.gather(*loops.tasks), [True] * 5)

        with mock.patch.object(background, "_slots", Slots(2, 5)):
            asyncio.run(main())

    def test_tasks_whose_heartbeat_has_no_limit_keep_counting(self):
        table, clock = self.table(lease=10, heartbeat=True), self.clock()

        async def main():
            gate = asyncio.Event()
            for clock.now in (0, 20):
                key = self.key()
                for fn in (lambda: "old", gate.wait):
                    await table.aio.run(key, fn, **IN_BACKGROUND)
                self.assertEqual(len(loops.tasks), 1)
            gate.set()
            await asyncio.gather(*loops.tasks)

        with mock.patch.object(background, "_slots", Slots(1)):
            asyncio.run(main())

    def test_stalled_refreshes_are_logged_once(self):
        """Threads count even after their lease, and the time counts only while all slots are in use."""
        table, clock, query = self.table(lease=20, max_lead=20), self.clock(), Query()

        def refresh():
            key = self.key()
            for fn in (lambda: "old", query):
                self.assertEqual(table.run(key, fn, **IN_BACKGROUND), "old")
            return warning.call_count

        with mock.patch.object(background, "_slots", Slots(2)):
            with mock.patch.object(refresh_slots.logger, "warning") as warning:
                for clock.now, warnings_so_far in ((0, 0), (100, 0), (129, 0), (130, 1), (1000, 1)):
                    self.assertEqual(refresh(), warnings_so_far)
            query.outcomes.put("new"), query.outcomes.put("new")
            wait_for_refreshes()
        self.assertEqual(query.calls, 2)

    def test_finished_refresh_restarts_the_time_until_the_log(self):
        clock, slots = self.clock(), Slots(2)
        slots.acquire()
        with mock.patch.object(refresh_slots.logger, "warning") as warning:
            for _ in range(3):
                slot = slots.acquire()
                clock.now += 29
                self.assertFalse(slots.has_room())
                slots.release(slot)
        warning.assert_not_called()

    def test_refresh_that_ended_with_its_loop_is_repeated_in_the_foreground(self):
        def close_without_cancelling(coroutine):
            loop = asyncio.new_event_loop()
            try:
                return loop.run_until_complete(coroutine)
            finally:
                loop.close()

        for run in (asyncio.run, close_without_cancelling):
            numbers = itertools.count(1)

            async def query():
                if asyncio.current_task() in loops.tasks:
                    await asyncio.Event().wait()
                return next(numbers)

            load = self.decorated(query, **IN_BACKGROUND)
            with self.subTest(run.__name__), self.assertLogs("onceflight"):
                self.assertEqual([run(load()), run(load())], [1, 1])
                until(lambda: run(load()) == 2, "a refresh in the foreground")

    def test_callers_get_the_old_result_during_and_after_a_failed_renew(self):
        for options in ({}, {"stale_for": LONG}):
            query = Query("old")
            load = self.decorated(query, ttl=LONG, **options)
            load()
            renewal = Thread(load.renew)
            until(lambda: query.calls == 2, "the renewal")
            self.assertEqual(load(), "old")
            query.outcomes.put(OSError("no database"))
            self.assertRaises(OSError, renewal.result)
            query.outcomes.put("new")
            self.assertEqual([load(), load.renew(), load(), query.calls], ["old", "new", "new", 3])

    def test_renew_is_not_cached_after_forget(self):
        table, key = self.table(completed_ttl=LONG), self.key()
        removals = [lambda: load.forget(), lambda: table.forget(key)]
        removals += [lambda: table.evict(key)] if table._durable else [table.clear, lambda: table.insert(key, "new")]
        for remove, ttl in itertools.product(removals, (None, LONG)):
            results = iter(["old", "outdated", "new"])

            def query():
                if (result := next(results)) == "outdated":
                    remove()
                return result

            load = dedupe(table, key=lambda: key, scope="", ttl=ttl)(query)
            load.forget()
            self.assertEqual([load(), load.renew(), load()], ["old", "outdated", "new"])

    def test_no_reader_runs_the_function_during_renew(self):
        table, scope, renewer = self.table(), self.key(), threading.get_ident()
        versions, intruders, done = itertools.count(), [], threading.Event()

        def query():
            if threading.get_ident() != renewer:
                intruders.append(True)
            return next(versions)

        def read():
            seen = [read_load()]
            while not done.is_set():
                seen.append(read_load())
            return seen

        options = {"key": lambda: "k", "scope": scope, "ttl": LONG, "fingerprint": lambda: "payload"}
        load, read_load = (dedupe(each, **options)(query) for each in (table, self.table()))
        load()
        readers = [Thread(read) for _ in range(2)]
        interval = sys.getswitchinterval()
        sys.setswitchinterval(1e-5)
        try:
            for version in range(1, 31):
                self.assertEqual([load.renew(), read_load()], [version] * 2)
        finally:
            sys.setswitchinterval(interval)
            done.set()
        for reader in readers:
            seen = reader.result()
            self.assertEqual(seen, sorted(seen))
        self.assertEqual(intruders, [])

    def test_failure_of_a_fresh_only_caller_leaves_the_stale_result(self):
        table, key = self.table(), self.key()
        table.run(key, lambda: "old", **IN_BACKGROUND)
        self.assertRaises(OSError, table.run, key, Query(OSError()), stale_for=0, renew_before=0)
        with self.assertLogs("onceflight"):
            self.assertEqual(table.run(key, Query(OSError()), **ALWAYS_STALE), "old")

    def test_uncacheable_renew_leaves_the_old_result(self):
        load = self.decorated(Query("old", iter("x")), ttl=LONG)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            self.assertEqual([load(), *load.renew(), load()], ["old", "x", "old"])

    def test_failed_renew_of_coroutines_and_generators_leaves_the_old_result(self):
        async def coroutine():
            return query()

        async def stream():
            yield query()

        async def read(items):
            return (
                [item async for item in await items] if asyncio.iscoroutine(items) else [item async for item in items]
            )

        for fn, get in (
            (coroutine, asyncio.run),
            (lambda: (yield query()), lambda items: list(items)[0]),
            (stream, lambda items: asyncio.run(read(items))[0]),
        ):
            query = Query("old", OSError(), "new")
            load = self.decorated(fn, ttl=LONG)
            get(load())
            self.assertRaises(OSError, lambda: get(load.renew()))
            self.assertEqual([get(load()), get(load.renew()), get(load())], ["old", "new", "new"])


class Memory(InMemory, Cases, unittest.TestCase):
    def overlapping_renewals(self, ttl, is_cached):
        """Starts two renewals. Returns the decorated function, and a function that ends one renewal with an outcome."""
        queries, renewals = [Query(), Query()], []
        work = iter([lambda: "old"] * is_cached + queries)
        load = dedupe(Table(completed_ttl=LONG), ttl=ttl)(lambda: next(work)())
        if is_cached:
            load()
        for query in queries:
            renewals.append(Thread(load.renew))
            until(lambda: query.calls, "the renewal")

        def finish(index, outcome):
            queries[index].outcomes.put(outcome)
            return renewals[index].result()

        return load, finish

    def test_overlapping_renewals_cache_the_latest_success(self):
        for case in itertools.product((None, LONG), (True, False)):
            load, finish = self.overlapping_renewals(*case)
            self.assertEqual([finish(0, "a"), load(), finish(1, "b"), load()], ["a", "a", "b", "b"])
            load, finish = self.overlapping_renewals(*case)
            self.assertEqual([finish(1, "b"), finish(0, "a"), load()], ["b", "a", "b"])
            load, finish = self.overlapping_renewals(*case)
            self.assertRaises(OSError, finish, 1, OSError())
            self.assertEqual([finish(0, "a"), load()], ["a", "a"])

    def test_renew_never_removes_the_result(self):
        for options in ({}, {"ttl": 2 * LONG}, {"stale_for": LONG}, {"fingerprint": lambda: "payload"}):
            table = Table(completed_ttl=LONG)
            load = dedupe(table, key=lambda: "k", **options)(Query("old", "new"))
            self.assertEqual([load(), load.renew(), load(), table.stats().leads], ["old", "new", "new", 1])

    def test_refresh_that_is_skipped_at_the_limit_is_not_a_failure(self):
        load = self.decorated(Query("old", "new", "newer"), **IN_BACKGROUND)
        with mock.patch.object(background, "_slots", Slots(0)):
            self.assertEqual({load() for _ in range(10)}, {"old"})
        self.assertEqual((self.table().stats().leads, load()), (1, "old"))
        wait_for_refreshes()
        self.assertEqual(load(), "new")
        wait_for_refreshes()

    def test_oversized_refresh_leaves_the_old_result(self):
        table = Table(completed_ttl=LONG, renew_before=LONG, max_completed_bytes=10_000)
        table.run("k", lambda: "old")
        self.assertEqual(table.run("k", lambda: bytes(20_000)), bytes(20_000))
        self.assertEqual(table.get("k"), "old")


@on_every_store
class Stores(Sqlite, Cases, unittest.TestCase):
    def test_forget_through_the_c_interface_discards_a_running_renew(self):
        table, query = self.table(scope=self.key()), Query("old")
        load = dedupe(table, key=lambda: "k", scope="")(query)
        load()
        renewal = Thread(load.renew)
        until(lambda: query.calls == 2, "the renewal")
        self.assertEqual([table._call("forget", b"k", 1), table.look_up("k")], [0, None])
        query.outcomes.put("outdated"), query.outcomes.put("new")
        self.assertEqual([renewal.result(), load()], ["outdated", "new"])

    def test_old_result_stays_while_renew_waits_for_a_running_refresh(self):
        table, refresh = self.table(scope=self.key()), Query()
        work = iter([lambda: "old", refresh, lambda: "new"])
        load = dedupe(table, key=lambda: "k", scope="", **IN_BACKGROUND)(lambda: next(work)())
        load.renew(), load()
        until(lambda: refresh.calls, "the refresh")
        renewal = Thread(load.renew)
        until_waiting(table, 1)
        self.assertEqual(load(), "old")
        refresh.outcomes.put("outdated")
        self.assertEqual(renewal.result(), "new")
        with table.begin("k", **ALWAYS_STALE) as lead:
            self.assertEqual(lead.stale().data, b'"new"')

    def test_queued_renewals_keep_the_running_one_and_share_the_next(self):
        table, query = self.table(), Query("old")
        load = dedupe(table, key=lambda: "k", scope=self.key())(query)
        load()
        first = Thread(load.renew)
        until(lambda: query.calls == 2, "the first renewal")
        queued = [Thread(load.renew) for _ in range(3)]
        until_waiting(table, 3)
        query.outcomes.put("first")
        self.assertEqual([first.result(), load()], ["first", "first"])
        until(lambda: query.calls == 3, "the second renewal")
        until_waiting(table, 2)
        query.outcomes.put("second")
        self.assertEqual([*(each.result() for each in queued), load(), query.calls], ["second"] * 4 + [3])

    def test_queued_renewal_does_not_share_a_renewal_that_started_earlier(self):
        """The table delivers a response again to a caller whose local group still follows the completed lead."""
        for is_cancelled in (False, True):
            table, query = self.table(), Query("old")
            load = dedupe(table, key=lambda: "k", scope=self.key())(query)
            load()
            first = Thread(load.renew)
            until(lambda: query.calls == 2, "the first renewal")
            begin, guard_calls, responses = table.begin, itertools.count(), []

            def repeat_first_response(key, **options):
                call = next(guard_calls) if "_request" in options and key.startswith(b"renew of ") else None
                if call == 0:
                    responses.append(begin(key, **options))
                    if is_cancelled:  # An earlier cancellation doesn't show when the next renewal started.
                        raise Cancelled("an earlier guard was cancelled")
                return responses[0] if call in (0, 1) else begin(key, **options)

            with self.subTest(is_cancelled), mock.patch.object(table, "begin", repeat_first_response):
                second = Thread(load.renew)
                until_waiting(table, 1)
                query.outcomes.put("first"), query.outcomes.put("second")
                self.assertEqual([first.result(), second.result(), load()], ["first", "second", "second"])

    def test_thread_that_has_waited_long_gets_the_result_of_a_forgotten_flight(self):
        table, key, followers = self.table(), self.key(), []

        def work():
            followers.append(Thread(table.run, key, lambda: "its own"))
            until_waiting(table, 1)
            table.forget(key)
            time.sleep(0.2)  # This outlasts the time for which a thread may wait without an event queue.
            return "shared"

        with mock.patch("onceflight.table.FIRST_MS", 100):
            self.assertEqual([table.run(key, work), followers[0].result()], ["shared"] * 2)

    def test_oversized_renew_leaves_the_old_result(self):
        table = self.table(max_response_len=1000)
        load = dedupe(table, key=lambda: "k", scope=self.key())(Query("old", "x" * 5000))
        with self.assertWarnsRegex(Warning, "max_response_len"):
            self.assertEqual([load(), len(load.renew()), load()], ["old", 5000, "old"])

    def test_renew_outlasts_its_lease(self):
        results = iter(["old", "new"])
        table = self.table(lease=0.01, heartbeat=False)
        load = dedupe(table, scope=self.key(), ttl=LONG)(lambda: threading.Event().wait(0.1) or next(results))
        self.assertEqual([load(), load.renew(), load()], ["old", "new", "new"])


if __name__ == "__main__":
    unittest.main()
