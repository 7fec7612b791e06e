"""Tests each way to run work with one hung execution, and with overlapping callers that give up early.

No caller waits as long as the log's threshold. client_hangs.py has the same tests for the HTTP clients.
"""

import asyncio
import gc
import io
import itertools
import logging
import math
import threading
import time
import unittest
import weakref
from contextlib import suppress
from unittest import mock

from test_stale import LONG, InMemory, Query, wait_for_refreshes

from onceflight import Stale, Table, Timeout, Unknown, asgi, dedupe, wsgi
from onceflight._table import followed, waits

from stores import Sqlite, on_every_store
from support import PATIENCE, Thread, until, until_waiting

LOG_AFTER = 0.2
BRIEF = 0.02
"""The timeout of an impatient caller."""
LIMIT = 0.1
"""A lease that ends during a test."""


class Work:
    """A function whose first call hangs until the test ends."""

    def __init__(self, case):
        self.calls = 0
        self.has_started = threading.Event()
        self.release = threading.Event()
        case.addCleanup(self.release.set)

    def __call__(self, *_):
        self.calls += 1
        if self.calls == 1:
            self.has_started.set()
            self.release.wait(PATIENCE)
        return "done"

    async def in_task(self, *_):
        self.calls += 1
        if self.calls == 1:
            self.has_started.set()
            await asyncio.Event().wait()
        return "done"


class Hangs:
    """A mixin for a TestCase that collects the log."""

    def run(self, result=None):
        self.watch_log()  # This is not in `setUp`, which `on_every_store` replaces.
        return super().run(result)

    def watch_log(self):
        self.messages = []
        handler = logging.Handler()
        handler.emit = lambda record: self.messages.append(record.getMessage())
        logging.getLogger("onceflight").addHandler(handler)
        self.addCleanup(logging.getLogger("onceflight").removeHandler, handler)

    def patch(self, module, **values):
        patch = mock.patch.multiple(module, **values)
        patch.start()
        self.addCleanup(patch.stop)

    @property
    def logged(self):
        return [message for message in self.messages if " waited " in message]

    def hang(self, work, call):
        """Starts the execution that hangs. Its caller may fail at the end, because its lease has ended."""
        thread = Thread(call)
        self.addCleanup(thread.join, PATIENCE)
        self.addCleanup(work.release.set)
        self.assertTrue(work.has_started.wait(PATIENCE))

    def crowd(self, call, is_done, errors=(Timeout,)):
        """Repeats a call on two threads until ``is_done``, and returns the results of the calls that didn't fail."""
        results = []

        def repeat():
            with suppress(*errors):
                results.append(call())
            return is_done(results)

        for thread in [Thread(until, repeat) for _ in range(2)]:
            thread.result()
        return results

    def assert_logged_once(self, call, ending, errors=(Timeout,)):
        """Calls until the key is logged, and then for longer than the threshold. No call may succeed.

        The threshold is low only during these calls, because the leader's own claim can exceed it on a slow store.
        """
        self.messages.clear()
        later_calls = itertools.count()
        with mock.patch.object(waits, "LOG_AFTER", LOG_AFTER):
            results = self.crowd(call, lambda _: self.logged and next(later_calls) > 2.5 * LOG_AFTER / BRIEF, errors)
        self.assertEqual(results, [])
        self.assertEqual(len(self.logged), 1, self.logged)
        self.assertRegex(self.logged[0], f"{ending}$")

    def assert_recovers(self, call, result="done"):
        """On a slow machine, the lease of a healthy execution may end too."""
        self.assertEqual(self.crowd(call, bool, (Timeout, Stale))[0], result)


def cancelled_early(coroutine_function):
    """Returns a blocking function that awaits the coroutine inside ``wait_for``, and raises ``Timeout``."""

    def call():
        try:
            return asyncio.run(asyncio.wait_for(coroutine_function(), BRIEF))
        except asyncio.TimeoutError:
            raise Timeout() from None

    return call


class Clock:
    """Replaces the clock of the log, so that a slow machine cannot make a healthy program look stuck."""

    def __init__(self, case):
        # With a fraction, adding 30 seconds could advance the clock by slightly less.
        self.now = math.ceil(waits.monotonic())
        case.patch(waits, monotonic=lambda: self.now, LOG_AFTER=30)
        case.patch(followed, monotonic=lambda: self.now)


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
        self.assertEqual(table.run(key, work, ttl=LONG, renew_before=LONG), "old")
        self.assertTrue(work.has_started.wait(PATIENCE))

    def test_hung_refresh_is_logged_when_callers_wait_for_it(self):
        table, key, work = self.table(), self.key(), Work(self)
        self.hang_refresh(table, key, work)
        self.assert_logged_once(lambda: table.run(key, work, timeout=BRIEF), f"'onceflight-renew'.*{self.advice}")
        self.assertEqual(work.calls, 1)

    def test_hung_refresh_is_replaced_after_its_limit(self):
        table, key, work = self.table(**self.limit), self.key(), Work(self)
        self.hang_refresh(table, key, work)
        until(lambda: table.run(key, work, ttl=LONG, renew_before=LONG, background=False) == "done")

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
        table, key = self.table(), self.key()
        with table.begin(key):
            self.assert_logged_once(cancelled_early(lambda: table.aio.run_many([key], self.fail)), self.advice)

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
    advice = "set lease"
    limit = {"lease": LIMIT}
    long_enough = BRIEF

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


class Middleware(Hangs, Sqlite, unittest.TestCase):
    """A retry gets 409 after ``wait``, which these tests turn into ``Timeout``."""

    def wsgi_client(self, work, url, chunks=1, **options):
        def application(environ, start_response):
            start_response("200 OK", [])
            return (work().encode() for _ in range(chunks))

        middleware = wsgi.Idempotency(application, url, wait=BRIEF, **options)
        self.addCleanup(middleware.table.close)
        key = self.key()

        def post():
            environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/pay", "HTTP_IDEMPOTENCY_KEY": key}
            environ.update({"CONTENT_LENGTH": "0", "wsgi.input": io.BytesIO(), "wsgi.url_scheme": "http"})
            statuses = []
            body = b"".join(middleware(environ, lambda status, *_: statuses.append(status)))
            if statuses != ["200 OK"]:
                raise Timeout()
            return body.decode()

        return post

    def asgi_client(self, work, url, chunks=1, **options):
        async def application(scope, receive, send):
            await send({"type": "http.response.start", "status": 200, "headers": []})
            for number in range(1, chunks + 1):
                body = (await asyncio.to_thread(work)).encode()
                await send({"type": "http.response.body", "body": body, "more_body": number < chunks})

        middleware = asgi.Idempotency(application, url, wait=BRIEF, **options)
        self.addCleanup(middleware.table.close)
        headers = [(b"idempotency-key", self.key().encode())]

        async def post():
            requests, sent = asyncio.Queue(), []
            requests.put_nowait({"type": "http.request"})

            async def send(message):
                sent.append(message)

            scope = {"type": "http", "method": "POST", "path": "/pay", "query_string": b"", "headers": headers}
            await middleware(scope, requests.get, send)
            if sent[0]["status"] != 200:
                raise Timeout()
            return sent[1]["body"].decode()

        return lambda: asyncio.run(post())

    def start(self, make_client, url, **options):
        work = Work(self)
        post = make_client(work, url, **options)
        self.hang(work, lambda: self.crowd(post, lambda _: work.has_started.is_set()))
        return work, post

    def test_hung_request_is_logged_and_keeps_its_key(self):
        for make_client in (self.wsgi_client, self.asgi_client):
            for url, options, ending in (
                ("memory:", {}, "set lease and max_lead"),
                (self.url, {}, "set max_lead"),
                (self.url, {"at_most_once": True}, r"\.py:\d+"),
            ):
                with self.subTest(client=make_client.__name__, url=url, **options):
                    work, post = self.start(make_client, url, **options)
                    self.assert_logged_once(post, ending)
                    self.assertEqual(work.calls, 1)

    def test_streamed_response_counts_from_its_last_chunk(self):
        clock = Clock(self)
        for make_client in (self.wsgi_client, self.asgi_client):
            work = Query()
            post = make_client(work, "memory:", chunks=3)
            first = Thread(post)
            for number in (1, 2, 3):
                until(lambda: work.calls == number)
                self.assertRaises(Timeout, post)
                clock.now += 29
                work.outcomes.put("chunk")
            first.result()
        self.assertEqual(self.logged, [])

    def test_hung_request_is_replaced_after_max_lead(self):
        for make_client in (self.wsgi_client, self.asgi_client):
            with self.subTest(make_client.__name__):
                _, post = self.start(make_client, "memory:", lease=LIMIT, max_lead=LIMIT)
                self.assert_recovers(post)


if __name__ == "__main__":
    unittest.main()
