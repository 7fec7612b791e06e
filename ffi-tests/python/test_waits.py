"""Tests that deadlocks are rejected, that other waits are allowed, and that long waits are logged."""

import asyncio
import os
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

from onceflight import Table, WouldDeadlock
from onceflight._table import waits

from support import PATIENCE, Thread, until, until_waiting

FREQUENT_CHECKS = mock.patch.multiple(waits, CHECK_INTERVAL=0.05)
EARLY_WARNING = mock.patch.multiple(waits, LOG_AFTER=0.1)


class Threads(unittest.TestCase):
    def test_the_log_points_to_a_variable_that_may_have_the_lead(self):
        """In a notebook, a cell may fail after `begin` and then be run again."""
        with Table() as table, EARLY_WARNING, FREQUENT_CHECKS, self.assertLogs("onceflight") as logged:
            notebook = {"table": table}
            exec('work = table.begin("report")', notebook)
            again = Thread(table.run, "report", lambda: 42)
            until(lambda: logged.output)
            notebook["work"].abandon()
            self.assertEqual(again.result(), 42)
        self.assertRegex(logged.output[0], "the key 'report'.* A variable may still have that lead")

    def test_notified_waiter_does_not_form_a_cycle(self):
        """The other thread still appears to wait for a finished lead, because it hasn't been scheduled since."""
        is_waiting, release = threading.Event(), threading.Event()

        def other():
            with table.begin("theirs", same_thread=True), waits.Wait(table._core, b"ours", waits._native.FOREVER):
                is_waiting.set()
                release.wait(PATIENCE)

        with Table() as table:
            first = table.begin("ours", same_thread=True)
            follower = Thread(other)
            is_waiting.wait(PATIENCE)
            first.complete(b"")
            second = table.begin("ours", same_thread=True)
            with waits.Wait(table._core, b"theirs", waits._native.FOREVER):
                release.set()
            follower.result()
            second.cancel()
            self.assertEqual((table._core.leading, waits._waits), ({}, {}))

    def test_a_leader_that_joins_a_thread_is_named_in_the_log(self):
        with FREQUENT_CHECKS, EARLY_WARNING, Table() as table, self.assertLogs("onceflight") as logged:

            def work():
                inner = Thread(table.run, "page", self.fail)
                until(lambda: logged.records, "a line")
                return inner

            Thread(table.run, "page", work).result().result()
        self.assertRegex(logged.output[0], r"'page', which is led by the thread 'Thread-.*test_waits\.py:\d+\. ")

    def test_another_thread_can_wait_for_running_work(self):
        with FREQUENT_CHECKS, Table() as table, ThreadPoolExecutor(1) as pool:
            others = []

            def work():
                others.append(pool.submit(table.run, "page", self.fail))
                until_waiting(table, 1)
                threading.Event().wait(0.2)  # The wait spans several deadlock checks.
                return "made"

            self.assertEqual(table.run("page", work), "made")
            self.assertEqual(others[0].result(), "made")

    def test_a_long_wait_is_logged_once_with_its_leader(self):
        with FREQUENT_CHECKS, EARLY_WARNING, Table() as table:
            gate = threading.Event()
            with self.assertLogs("onceflight") as logged:
                leader = Thread(table.run, "page", lambda: gate.wait(PATIENCE))
                until(lambda: table._core.leading, "a leader")
                followers = [Thread(table.run, "page", self.fail) for _ in range(3)]
                until(lambda: logged.records, "a line")
                threading.Event().wait(0.3)
            gate.set()
            self.assertEqual([thread.result() for thread in (leader, *followers)], [True] * 4)
            self.assertEqual(len(logged.output), 1)
            self.assertRegex(
                logged.output[0], r"'page', which is led by the thread .*, since \d\d:\d\d:\d\d, from .*test_waits\.py:"
            )

            with self.assertLogs("onceflight") as logged:
                lead = table.begin("order")  # The log must name this line.
                follower = Thread(table.begin, "order")
                until(lambda: logged.records, "a line")
                lead.complete(b"")
                follower.result()
            self.assertRegex(logged.output[0], r"'order', which is led since \S+, from .*test_waits\.py:\d+")


class Tasks(unittest.TestCase):
    def test_cycle_of_tasks_is_rejected(self):
        async def main(table):
            async def work(number):
                while table.stats().in_flight < 3:
                    await asyncio.sleep(0)
                return await table.aio.run((number + 1) % 3, self.fail)

            ring = [table.aio.run(number, partial(work, number)) for number in range(3)]
            return await asyncio.wait_for(asyncio.gather(*ring, return_exceptions=True), PATIENCE)

        with Table() as table:
            self.assertEqual([type(each) for each in asyncio.run(main(table))], [WouldDeadlock] * 3)

    def test_the_log_reports_a_follower_that_its_leader_started(self):
        async def main(follow):
            async def work():
                inner = asyncio.ensure_future(follow())
                while not logged.records:
                    await asyncio.sleep(0.01)
                return [inner]

            await (await asyncio.wait_for(table.aio.run("page", work), PATIENCE))[0]

        for follow in (
            lambda: table.aio.run("page", self.fail),
            lambda: asyncio.to_thread(table.run, "page", self.fail),
        ):
            with FREQUENT_CHECKS, EARLY_WARNING, Table() as table, self.assertLogs("onceflight") as logged:
                asyncio.run(main(follow))
            self.assertRegex(logged.output[0], "'page', which is led by the task .*That work has started this caller")

    def test_the_work_can_time_out_a_task_that_waits_for_it(self):
        async def work():
            inner = asyncio.ensure_future(table.aio.run("page", self.fail))
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(inner, 0.1)
            return "made"

        with FREQUENT_CHECKS, Table() as table:
            self.assertEqual(asyncio.run(table.aio.run("page", work)), "made")

    def test_each_of_many_waits_checks_its_leader_once(self):
        """If the cost of a check grew with the number of tasks, the checks would block the event loop."""

        async def main(table):
            lead = table.begin("page")
            tasks = [asyncio.ensure_future(table.aio.begin("page")) for _ in range(1000)]
            while polls.call_count < 3 * len(tasks):
                await asyncio.sleep(0.01)
            lead.complete(b"")
            await asyncio.gather(*tasks)

        watched = partial(mock.patch.object, waits.Wait, autospec=True)
        with FREQUENT_CHECKS, Table() as table, watched("check", side_effect=waits.Wait.check) as polls:
            with watched("_is_deadlocked", side_effect=waits.Wait._is_deadlocked) as checks:
                asyncio.run(main(table))
        self.assertEqual(checks.call_count, 1000)

    def test_unawaited_task_can_wait_for_its_parents_key(self):
        async def main():
            refreshed = []

            async def work():
                refreshed.append(asyncio.ensure_future(table.aio.run("page", self.fail)))
                await asyncio.sleep(0.2)  # The wait spans several deadlock checks.
                return "made"

            return await table.aio.run("page", work), await refreshed[0]

        with FREQUENT_CHECKS, Table() as table:
            self.assertEqual(asyncio.run(main()), ("made", "made"))

    def test_thousands_of_cancelled_leaders_take_no_threads(self):
        async def main(table):
            tasks = [asyncio.ensure_future(table.aio.run(str(key), asyncio.Event().wait)) for key in range(1000)]
            while table.stats().in_flight < len(tasks):
                await asyncio.sleep(0.01)
            before = threading.active_count()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self.assertLessEqual(threading.active_count(), before)

        with Table() as table:
            asyncio.run(main(table))


class ForkedInC(unittest.TestCase):
    """uWSGI forks in C, so Python's fork hooks don't run."""

    PROGRAM = """
import ctypes, os, sys
from onceflight import Table

tables = [Table(completed_ttl=60), Table(sys.argv[1])]
lead = tables[0].begin("led")
tables[0].run("kept", lambda: 1)
if ctypes.PyDLL(None).fork() == 0:
    got = [table.run("page", lambda: 42) for table in tables] + [tables[0].run("kept", lambda: 2)]
    with tables[0].begin("led") as mine:
        mine.complete(b"")
    tables[0].forget("page")
    print(got, tables[0].stats().leads, flush=True)
    os._exit(0)
os.wait()
"""

    def test_table_reopens_after_a_fork(self):
        from stores import Sqlite
        from support import python

        store = Sqlite()
        store.addCleanup = self.addCleanup
        store.setUp()
        with python("-c", self.PROGRAM, store.url) as process:
            self.assertEqual(process.communicate(timeout=PATIENCE), ("[42, 42, 2] 3\n", ""))

    def test_concurrent_threads_share_one_reset_after_a_fork(self):
        program = """
import ctypes, os
from support import Thread
from onceflight import Table
from onceflight._common import fork as _fork

table = Table()
if ctypes.PyDLL(None).fork() == 0:
    second = []

    def start_second():  # This runs while the first thread reopens the tables.
        second.append(Thread(table.run, "second", lambda: 2))
        second[0].join(0.2)

    _fork._hooks.insert(0, start_second)
    print(table.run("first", lambda: 1), second[0].result(), flush=True)
    os._exit(0)
os.wait()
"""
        from support import python

        with python("-c", program, cwd=os.path.dirname(__file__)) as process:
            self.assertEqual(process.communicate(timeout=PATIENCE), ("1 2\n", ""))

    def test_forked_child_can_forget_a_stored_result(self):
        program = """
import ctypes, os, sys
from onceflight import Table

table = Table(sys.argv[1])
first = table.run("price of a fork", lambda: 1)
if ctypes.PyDLL(None).fork() == 0:
    table.forget("price of a fork")
    os._exit(0)
os.wait()
print(first, table.run("price of a fork", lambda: 2))
table.forget("price of a fork")
"""
        from stores import ALL, SERVERS
        from support import python

        for name, url in list(SERVERS.items())[: None if ALL else 1]:
            with self.subTest(name), python("-c", program, url) as process:
                self.assertEqual(process.communicate(timeout=PATIENCE), ("1 2\n", ""))


if __name__ == "__main__":
    unittest.main()
