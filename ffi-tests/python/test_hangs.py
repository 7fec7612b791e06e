"""Tests each way to run work with one hung execution, and with overlapping callers that give up early.

No caller waits as long as the log's threshold. test_hangs_middleware.py and client_hangs.py have the same tests for
HTTP.
"""

import asyncio
import gc
import threading
import unittest
import weakref
from contextlib import ExitStack

from hung_work import BRIEF, LIMIT, Clock, Hangs, Work, cancelled_early
from test_stale import LONG, InMemory, wait_for_refreshes

from onceflight import Table, Timeout, Unknown, dedupe
from onceflight._table import waits

from stores import Sqlite, on_every_store
from support import PATIENCE, Thread, until, until_waiting


class Cases(Hangs):
    """``table()`` returns the leader's table or, over a store, also the table of another process."""

    def loop_thread(self):
        """Returns a function that runs a coroutine on an event loop that lasts until the test ends."""
        loop = asyncio.new_event_loop()
        thread = Thread(loop.run_forever)

        async def cancel_all():
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        def stop():
            asyncio.run_coroutine_threadsafe(cancel_all(), loop).result(PATIENCE)
            loop.call_soon_threadsafe(loop.stop)
            thread.result()
            loop.close()

        self.addCleanup(stop)
        return lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop)

    def test_hung_function_is_logged(self):
        table, key, work = self.table(), self.key(), Work(self)
        self.hang(work, lambda: table.run(key, work))
        self.assert_logged_once(lambda: table.run(key, work, timeout=BRIEF), f"is led by the thread .*{self.advice}")
        self.assertEqual(work.calls, 1)

    def test_hung_function_is_replaced_after_its_limit(self):
        table, key, work = self.table(**self.limit), self.key(), Work(self)
        self.hang(work, lambda: table.run(key, work))
        self.assert_recovers(lambda: table.run(key, work, timeout=self.long_enough))

    def test_hung_lead_of_begin_is_logged(self):
        table, key = self.table(), self.key()
        with table.begin(key):
            self.assert_logged_once(lambda: table.begin(key, timeout=BRIEF), rf"test_hangs\.py:\d+.*{self.advice}")

    def test_hung_async_function_is_logged(self):
        for options in ({"timeout": BRIEF}, {}):
            table, key, work = self.table(), self.key(), Work(self)
            self.loop_thread()(table.aio.run(key, work.in_task))
            work.has_started.wait(PATIENCE)

            def call():
                return table.aio.run(key, work.in_task, **options)

            impatient = (lambda: asyncio.run(call())) if options else cancelled_early(call)
            self.assert_logged_once(impatient, f"is led by the task .*{self.advice}")
            self.assertEqual(work.calls, 1)

    def test_hung_async_function_is_replaced_after_its_limit(self):
        table, key, work = self.table(**self.limit), self.key(), Work(self)
        self.loop_thread()(table.aio.run(key, work.in_task))
        work.has_started.wait(PATIENCE)
        self.assert_recovers(lambda: asyncio.run(table.aio.run(key, work.in_task, timeout=self.long_enough)))

    def stream(self, table, work, **options):
        def words():
            yield "first"
            yield work()

        return dedupe(table, key=lambda: "k", scope=self.key(), **options)(words)

    def test_hung_generator_is_logged(self):
        table = self.table()
        for background in (True, False):
            work = Work(self)
            words = self.stream(table, work, timeout=BRIEF, background=background)
            self.hang(work, lambda: self.crowd(lambda: list(words()), lambda _: work.has_started.is_set()))
            self.assert_logged_once(lambda: list(words()), self.advice)
            self.assertEqual(work.calls, 1)

    def test_hung_async_generator_is_logged(self):
        table, work = self.table(), Work(self)

        @dedupe(table, key=lambda: "k", scope=self.key())
        async def words():
            yield "first"
            yield await work.in_task()

        async def read():
            return [word async for word in words()]

        self.loop_thread()(read())
        work.has_started.wait(PATIENCE)
        self.assert_logged_once(cancelled_early(read), self.advice)
        self.assertEqual(work.calls, 1)

    def test_hung_generator_is_replaced_after_its_limit(self):
        work = Work(self)
        words = self.stream(self.table(**self.limit), work)
        self.hang(work, lambda: list(words()))
        self.assert_recovers(lambda: list(words()), ["first", "done"])

    def hang_refresh(self, table, key, work):
        self.addCleanup(wait_for_refreshes)
        self.addCleanup(work.release.set)
        table.run(key, lambda: "old", ttl=LONG, renew_before=LONG)
        self.assertEqual(table.run(key, work, ttl=LONG, renew_before=LONG, background=True), "old")
        self.assertTrue(work.has_started.wait(PATIENCE))

    def test_hung_refresh_is_logged_when_callers_wait_for_it(self):
        table, key, work = self.table(), self.key(), Work(self)
        self.hang_refresh(table, key, work)
        self.assert_logged_once(lambda: table.run(key, work, timeout=BRIEF), f"'onceflight-renew'.*{self.advice}")
        self.assertEqual(work.calls, 1)

    def test_hung_refresh_is_replaced_after_its_limit(self):
        table, key, work = self.table(**self.limit), self.key(), Work(self)
        self.hang_refresh(table, key, work)
        until(lambda: table.run(key, work, ttl=LONG, renew_before=LONG) == "done")

    def test_callers_that_get_a_stale_result_do_not_count(self):
        table, key, work = self.table(), self.key(), Work(self)
        self.hang_refresh(table, key, work)
        clock = Clock(self)
        self.patch(waits, CHECK_INTERVAL=LONG)
        for _ in range(3):
            self.assertEqual(asyncio.run(table.aio.run(key, work.in_task, ttl=LONG, renew_before=LONG)), "old")
            clock.now += 100
        self.assertEqual(self.logged, [])

    def test_hung_batch_is_logged(self):
        table, keys, work = self.table(), [self.key() for _ in range(3)], Work(self)

        def load(keys):
            return [work()] * len(keys)

        self.hang(work, lambda: table.run_many(keys, load))
        self.assert_logged_once(lambda: table.run_many(keys, load, timeout=BRIEF), self.advice)
        self.assertEqual(work.calls, 1)

    def test_hung_batch_is_logged_for_cancelled_tasks(self):
        for count in (1, 2):
            table, keys = self.table(), [self.key() for _ in range(count)]
            with self.subTest(count=count), ExitStack() as leads:
                for key in keys:
                    leads.enter_context(table.begin(key))
                self.assert_logged_once(cancelled_early(lambda: table.aio.run_many(keys, self.fail)), self.advice)

    def test_hung_batch_is_replaced_after_its_limit(self):
        table, key, work = self.table(**self.limit), self.key(), Work(self)
        self.hang(work, lambda: table.run_many([key], lambda _: [work()]))
        self.assert_recovers(lambda: table.run_many([key], lambda _: [work()], timeout=self.long_enough), ["done"])

    def test_hung_work_with_at_most_once_is_logged_without_advice(self):
        table, key, work = self.table(at_most_once=True, completed_ttl=LONG), self.key(), Work(self)
        self.hang(work, lambda: table.run(key, work))
        self.assert_logged_once(lambda: table.run(key, work, timeout=BRIEF), r"since \d\d:\d\d:\d\d")
        self.assertEqual(work.calls, 1)

    def test_hung_work_with_at_most_once_is_not_repeated_after_its_limit(self):
        table, key, work = self.table(at_most_once=True, completed_ttl=LONG, **self.limit), self.key(), Work(self)
        self.hang(work, lambda: table.run(key, work))
        self.assertRaises(Unknown, table.run, key, work)
        self.assertEqual(work.calls, 1)

    def enter(self, table, key, work, timeout=None):
        with table.one_at_a_time(key, timeout=timeout):
            return work()

    def test_held_lock_is_logged_only_for_a_long_wait(self):
        table, key, work = self.table(), self.key(), Work(self)
        self.hang(work, lambda: self.enter(table, key, work))
        self.patch(waits, CHECK_INTERVAL=BRIEF / 2)
        clock = Clock(self)
        for _ in range(3):
            self.assertRaises(Timeout, self.enter, table, key, work, 2 * BRIEF)
            clock.now += 100
        self.assertEqual((self.logged, work.calls), ([], 1))
        patient = Thread(self.enter, table, key, work)
        until_waiting(table, 1)
        clock.now += 30
        until(lambda: self.logged)
        self.assertRegex(self.logged[0], r"^a caller has waited 30 s .*\.py:\d+$")
        work.release.set()
        patient.result()

    def test_held_lock_passes_on_after_its_limit(self):
        table, key, work = self.table(**self.limit), self.key(), Work(self)
        self.hang(work, lambda: self.enter(table, key, work))
        self.assert_recovers(lambda: self.enter(table, key, work, self.long_enough))


class Memory(InMemory, Cases, unittest.TestCase):
    advice = "set lease"
    limit = {"lease": LIMIT}
    long_enough = BRIEF

    def test_hung_successor_retains_no_later_outcome(self):
        self.assert_hung_follower_retains_nothing(lambda lead: lead.cancel())

    def test_hung_caller_that_bypasses_retains_no_later_outcome(self):
        self.assert_hung_follower_retains_nothing(lambda lead: lead.decline())

    def assert_hung_follower_retains_nothing(self, end_lead):
        class Outage(Exception):
            pass

        def fail():
            raise Outage

        table, work, outcomes = self.table(), Work(self), weakref.WeakSet()
        lead = table.begin("k")
        follower = Thread(table.run, "k", work)
        until_waiting(table, 1)
        end_lead(lead)
        self.assertTrue(work.has_started.wait(PATIENCE))
        table.forget("k")
        outcomes.add(table.run("k", threading.Event, ttl=0))
        try:
            table.run("k", fail)
        except Outage as error:
            outcomes.add(error)
        gc.collect()
        self.assertEqual(list(outcomes), [])
        work.release.set()
        self.assertEqual(follower.result(), "done")


@on_every_store
class Stores(Sqlite, Cases, unittest.TestCase):
    advice = "set max_lead"
    limit = {"lease": 5 * LIMIT, "max_lead": 5 * LIMIT}
    long_enough = 5 * LIMIT

    def test_hung_work_of_another_process_is_logged(self):
        def words():
            yield self.fail()

        calls = {
            "run": lambda: table.run(key, self.fail, timeout=BRIEF),
            "batch": lambda: table.run_many([key], self.fail, timeout=BRIEF),
            "task": cancelled_early(lambda: table.aio.run(key, self.fail)),
            "generator": lambda: list(stream()),
        }
        for name, call in calls.items():
            table, key = self.table(), self.key()
            stream = dedupe(table, key=lambda: key, scope="", timeout=BRIEF)(words)
            with self.subTest(name), self.table().begin(key):
                self.assert_logged_once(call, "another process leads.*set max_lead")

    def test_hung_work_of_another_process_is_replaced_after_its_limit(self):
        key, work, other = self.key(), Work(self), self.table()
        self.hang(work, lambda: self.table(**self.limit).run(key, work))
        self.assert_recovers(lambda: other.run(key, work, timeout=self.long_enough))


class Advice(Hangs, unittest.TestCase):
    def test_heartbeat_in_memory_needs_both_options(self):
        table = Table(heartbeat=True)
        with table.begin("k"):
            self.assert_logged_once(lambda: table.begin("k", timeout=BRIEF), "set lease and max_lead")


class WaitFor(unittest.TestCase):
    def test_it_cancels_the_work_every_time_unless_the_call_is_shielded(self):
        async def count_executions(protect):
            table, gate, started = Table(), asyncio.Event(), []

            async def work():
                started.append(True)
                await gate.wait()

            for _ in range(3):
                call = asyncio.ensure_future(table.aio.run("k", work))
                await asyncio.sleep(0)
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(protect(call), BRIEF)
            return len(started)

        self.assertEqual(asyncio.run(count_executions(lambda call: call)), 3)
        self.assertEqual(asyncio.run(count_executions(asyncio.shield)), 1)
