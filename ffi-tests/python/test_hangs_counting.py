"""Tests which waits add up to the log's threshold, within one lead and across successive leads."""

import asyncio
import itertools
import time
import unittest

from hung_work import BRIEF, Clock, Hangs, Work
from test_stale import LONG, InMemory

from onceflight import Timeout, dedupe
from onceflight._table import waits

from stores import Sqlite, on_every_store
from support import until


class Cases(Hangs):
    """``table()`` returns the leader's table or, over a store, also the table of another process."""

    def test_callers_with_a_timeout_of_zero_do_not_count(self):
        table, key, clock = self.table(), self.key(), Clock(self)
        with table.begin(key):
            for _ in range(3):
                self.assertRaises(Timeout, table.run, key, self.fail, timeout=0)
                self.assertRaises(Timeout, table.run_many, [key], self.fail, timeout=0)
                self.assertRaises(Timeout, asyncio.run, table.aio.run(key, self.fail, timeout=0))
                clock.now += 100
        self.assertEqual(self.logged, [])

    def test_each_lead_of_a_key_counts_from_its_first_follower(self):
        table, key, clock = self.table(), self.key(), Clock(self)
        for is_logged in (False, False, True, True):
            self.messages.clear()
            with table.begin(key):
                clock.now += 1000
                self.assertRaises(Timeout, table.begin, key, timeout=BRIEF)
                clock.now += 31 if is_logged else 29
                self.assertRaises(Timeout, table.begin, key, timeout=BRIEF)
            self.assertEqual([line[:25] for line in self.logged], ["callers have waited 31 s "] * is_logged)

    def lose_leader(self, table, key, lead, clock):
        """Lets one caller give up on a lead, whose lease then expires after 20 seconds."""
        self.assertRaises(Timeout, table.begin, key, timeout=BRIEF)
        clock.now += 20
        lead.renew(0.001)

    def test_work_that_always_outlasts_its_lease_is_logged_once(self):
        clock = Clock(self)
        clock.now += 3600  # A wait counts only from the start of its lead, which is a real time.
        for begin in (lambda: table.begin(key), lambda: asyncio.run(table.aio.begin(key))):
            table, key, leads = self.table(lease=LONG, heartbeat=False), self.key(), []
            self.messages.clear()
            for lines in (0, 0, 1, 1, 1):
                leads.append(begin())
                self.lose_leader(table, key, leads[-1], clock)
                self.assertEqual(len(self.logged), lines)
            self.assertRegex(self.logged[0], "^callers have waited 40 s .*their leases expired")

    def test_function_that_takes_over_is_logged_only_after_two_expired_leases(self):
        clock = Clock(self)
        # Without options, an in-memory table takes its fast path.
        for expiries, options in itertools.product((1, 2), ({}, {"lease": LONG})):
            self.messages.clear()
            table, key, work, leads = self.table(lease=LONG, heartbeat=False), self.key(), Work(self), []
            for _ in range(expiries):
                leads.append(table.begin(key))
                self.lose_leader(table, key, leads[-1], clock)
            clock.now += 100
            time.sleep(BRIEF)  # The lease expires, so that the next call leads without waiting.
            self.hang(work, lambda: table.run(key, work, **options))
            self.assertRaises(Timeout, table.run, key, work, timeout=BRIEF)
            self.assertEqual(len(self.logged), expiries - 1)

    def test_cancel_between_expired_leases_restarts_the_count(self):
        table, key, clock, leads = self.table(lease=LONG, heartbeat=False), self.key(), Clock(self), []
        for _ in range(3):
            leads.append(table.begin(key))
            self.lose_leader(table, key, leads[-1], clock)
            lead = table.begin(key)
            self.assertRaises(Timeout, table.begin, key, timeout=BRIEF)
            lead.cancel()
        self.assertEqual(self.logged, [])

    def test_stream_counts_from_its_last_item(self):
        table, scope, clock = self.table(), self.key(), Clock(self)

        @dedupe(table, key=lambda _: "k", scope=scope, ttl=LONG)
        async def words(step):
            for word in range(4):
                yield word
                await step.acquire()

        async def read_all():
            return [word async for word in words(None)]

        async def main():
            step = asyncio.Semaphore(0)
            leader = words(step)
            for _ in range(4):
                await leader.__anext__()
                self.assertEqual(self.logged, [])
                clock.now += 1000
                for seconds in (29, 0):
                    with self.assertRaises(asyncio.TimeoutError):
                        await asyncio.wait_for(read_all(), BRIEF)
                    with self.assertRaises(Timeout):
                        await table.aio.begin(f"{scope}\0k", timeout=BRIEF)
                    clock.now += seconds
                step.release()
            await read_all()
            await leader.aclose()

        asyncio.run(main())
        self.assertEqual(self.logged, [])


class Memory(InMemory, Cases, unittest.TestCase):
    def test_forgotten_leads_are_not_added_up(self):
        table, clock, leads = self.table(), Clock(self), []
        for _ in range(4):
            leads.append(table.begin("k"))
            self.assertRaises(Timeout, table.begin, "k", timeout=BRIEF)
            clock.now += 20
            table.forget("k")
        self.assertEqual(self.logged, [])

    def test_leads_that_are_cancelled_with_their_followers_are_not_added_up(self):
        table, clock = self.table(completed_ttl=LONG), Clock(self)

        async def main():
            for _ in range(4):
                tasks = [asyncio.ensure_future(table.aio.run("k", asyncio.Event().wait)) for _ in range(2)]
                while not table.stats().waiting:
                    await asyncio.sleep(0)
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
                clock.now += 20

        asyncio.run(main())
        self.assertEqual(self.logged, [])


@on_every_store
class Stores(Sqlite, Cases, unittest.TestCase):
    def test_successive_leads_of_another_process_are_not_added_up(self):
        """One worker runs a periodic job, and this one gives up each time."""
        leader, table, key, clock = self.table(), self.table(completed_ttl=0), self.key(), Clock(self)
        self.patch(waits, CHECK_INTERVAL=LONG)
        for _ in range(6):
            with leader.begin(key):
                self.assertRaises(Timeout, table.run, key, self.fail, timeout=BRIEF)
            clock.now += 10
        self.assertEqual(self.logged, [])

    def test_hung_work_of_another_process_is_logged_with_a_ttl_function(self):
        options = {"ttl": lambda _: LONG, "timeout": BRIEF}
        clock = Clock(self)
        self.patch(waits, CHECK_INTERVAL=LONG)
        for call in (
            lambda: table.run(key, self.fail, **options),
            lambda: asyncio.run(table.aio.run(key, self.fail, **options)),
        ):
            table, key = self.table(), self.key()
            self.messages.clear()
            with self.table().begin(key):
                # After a longer pause than the log's threshold, the key may have another leader.
                for pause, lines in ((60, 0), (20, 0), (20, 0), (20, 1), (20, 1)):
                    self.assertRaises(Timeout, call)
                    self.assertEqual(len(self.logged), lines)
                    clock.now += pause

    def test_outcome_ends_the_count_for_another_process(self):
        for call in (
            lambda: table.run(key, lambda: 1, ttl=0),
            lambda: table.run_many([key], lambda _: [1], ttl=0),
            lambda: asyncio.run(table.aio.run(key, lambda: 1, ttl=0)),
        ):
            leader, table, key, clock = self.table(), self.table(), self.key(), Clock(self)
            for _ in range(3):
                with leader.begin(key):
                    self.assertRaises(Timeout, table.run, key, self.fail, timeout=BRIEF)
                until(lambda: not table.stats().in_flight)
                call()
                clock.now += 20
        self.assertEqual(self.logged, [])
