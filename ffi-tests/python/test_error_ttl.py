"""Tests ``error_ttl`` in memory, and over a store that two tables share."""

import asyncio
import builtins
import pickle
import sys
import tempfile
import threading
import time
import traceback
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock
from urllib.error import HTTPError, URLError

from onceflight import CalleeFailed, InvalidArgument, NothingHappened, Table, dedupe

HOUR = 3600
PATIENCE = 60
OUTAGES = {ConnectionError: HOUR}
ALWAYS_STALE = {"completed_ttl": HOUR, "renew_before": HOUR, "stale_for": HOUR}


def failing(error=None):
    return mock.Mock(side_effect=error or ConnectionRefusedError("the upstream is down"))


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)


def as_coroutine_function(work):
    async def call(*arguments):
        return work(*arguments)

    return call


def by_run(table, work, error_ttl=OUTAGES):
    return table.run("tea", lambda: work(), error_ttl=error_ttl)


def by_aio_run(table, work):
    return asyncio.run(table.aio.run("tea", as_coroutine_function(work), error_ttl=OUTAGES))


def by_run_many(table, work):
    return table.run_many(["tea", "coffee"], lambda keys: [work()] * len(keys), error_ttl=OUTAGES)[0]


def by_aio_run_many(table, work):
    load = as_coroutine_function(lambda keys: [work()] * len(keys))
    return asyncio.run(table.aio.run_many(["tea", "coffee"], load, error_ttl=OUTAGES))[0]


def by_dedupe(table, work):
    return dedupe(table, scope="", key=lambda sku: sku, error_ttl=OUTAGES)(lambda sku: work())("tea")


def by_async_dedupe(table, work):
    decorate = dedupe(table, scope="", key=lambda sku: sku, error_ttl=OUTAGES)
    return asyncio.run(decorate(as_coroutine_function(lambda sku: work()))("tea"))


CALLS = by_run, by_aio_run, by_run_many, by_aio_run_many, by_dedupe, by_async_dedupe


class Shared:
    """``tables`` returns two tables that share their keys."""

    def test_a_listed_exception_is_cached_until_it_is_forgotten(self):
        for call in CALLS:
            with self.subTest(call.__name__):
                here, there = self.tables(completed_ttl=HOUR)
                work = failing()
                for table in (here, there, here):
                    with self.assertRaisesRegex(ConnectionRefusedError, "^the upstream is down$"):
                        call(table, work)
                self.assertEqual(work.call_count, 1)
                there.forget("tea")
                there.forget("coffee")
                self.assertEqual(call(here, lambda: 350), 350)

    def test_other_exceptions_are_not_cached(self):
        for call in CALLS:
            with self.subTest(call.__name__):
                here, there = self.tables(completed_ttl=HOUR)
                self.assertRaises(KeyError, call, here, failing(KeyError("tea")))
                self.assertEqual(call(there, lambda: 350), 350)

    def test_callers_get_the_stale_result_while_a_failure_is_cached(self):
        for call in CALLS:
            with self.subTest(call.__name__):
                here, there = self.tables(**ALWAYS_STALE)
                call(here, lambda: 350)
                work = failing()
                self.assertEqual([call(table, work) for table in (here, there, here)], [350] * 3)
                self.assertEqual(work.call_count, 1)

    def test_a_background_refresh_caches_its_failure(self):
        here, there = self.tables(**ALWAYS_STALE)
        by_run(here, lambda: 350)
        work = failing()
        with self.assertLogs("onceflight") as logs:
            self.assertEqual(here.run("tea", lambda: work(), background=True, error_ttl=OUTAGES), 350)
            wait_until(lambda: any("the upstream is down" in line for line in logs.output))
        self.assertEqual((by_run(there, work), work.call_count), (350, 1))

    def test_a_failure_expires_and_is_never_stale(self):
        here, there = self.tables(**ALWAYS_STALE)
        self.assertRaises(ConnectionError, by_run, here, failing(), {ConnectionError: 0.001})
        time.sleep(0.05)
        self.assertEqual(there.run("tea", lambda: 350, background=True), 350)

    def test_the_closest_class_decides(self):
        here, there = self.tables()
        error_ttl = {OSError: HOUR, FileNotFoundError: 0}
        self.assertRaises(FileNotFoundError, by_run, here, failing(FileNotFoundError()), error_ttl)
        self.assertRaises(PermissionError, by_run, there, failing(PermissionError()), error_ttl)
        self.assertRaises(PermissionError, by_run, here, lambda: 350, error_ttl)

    def test_stop_iteration_keeps_its_class(self):
        here, there = self.tables()
        error_ttl = {Exception: HOUR}
        self.assertRaises(StopIteration, by_run, here, failing(StopIteration()), error_ttl)
        self.assertRaises(StopIteration, by_run, there, lambda: 350, error_ttl)
        self.assertRaises(StopIteration, there.run_many, ["tea", "coffee"], list, error_ttl=error_ttl)

    def test_nothing_happened_is_cached_only_if_it_is_listed(self):
        here, there = self.tables()
        self.assertRaises(NothingHappened, by_run, here, failing(NothingHappened()))
        self.assertRaises(NothingHappened, by_run, there, failing(NothingHappened()), {NothingHappened: HOUR})
        self.assertRaises(NothingHappened, by_run, here, lambda: 350, {NothingHappened: HOUR})

    def test_an_interrupt_and_a_cancellation_are_not_cached(self):
        here, there = self.tables()
        self.assertRaises(KeyboardInterrupt, by_run, here, failing(KeyboardInterrupt()), {Exception: HOUR})

        async def time_out():
            call = here.aio.run("tea", asyncio.Event().wait, error_ttl={Exception: HOUR})
            await asyncio.wait_for(call, 0.05)

        self.assertRaises(asyncio.TimeoutError, asyncio.run, time_out())
        self.assertEqual(by_run(there, lambda: 350), 350)

    def test_a_failure_is_cached_after_a_lost_attempt_unless_that_has_left_a_checkpoint(self):
        here, there = self.tables()
        here.begin("tea").abandon()
        self.assertRaises(ConnectionError, by_run, here, failing())
        self.assertRaises(ConnectionError, by_run, there, lambda: 350)
        here.forget("tea")

        lead = here.begin("tea")
        lead.checkpoint(b"packed")
        lead.abandon()
        self.assertRaises(ConnectionError, by_run, here, failing())
        with there.begin("tea") as lead:
            self.assertEqual(lead.details().checkpoint, b"packed")
            lead.cancel()

    def test_a_waiting_caller_gets_the_failure_instead_of_the_lead(self):
        here, there = self.tables(completed_ttl=HOUR)
        has_started, may_fail = threading.Event(), threading.Event()
        calls = []

        def price(sku):
            calls.append(sku)
            has_started.set()
            may_fail.wait(PATIENCE)
            raise ConnectionResetError

        with ThreadPoolExecutor() as pool:
            leader = pool.submit(dedupe(here, scope="price", error_ttl=OUTAGES)(price), "tea")
            has_started.wait(PATIENCE)
            followers = [pool.submit(dedupe(there, scope="price", error_ttl=OUTAGES)(price), "tea") for _ in range(2)]
            wait_until(lambda: there.stats().waiting)
            may_fail.set()
            for caller in (leader, *followers):
                self.assertIsInstance(caller.exception(PATIENCE), ConnectionResetError)
        self.assertEqual(calls, ["tea"])

    def test_renew_replaces_a_cached_failure(self):
        for options in ({"completed_ttl": HOUR}, {"completed_ttl": HOUR, "stale_for": HOUR}):
            here, _ = self.tables(**options)
            work = mock.Mock(side_effect=[ConnectionError(), 350, ConnectionError()])
            price = dedupe(here, scope="price", error_ttl=OUTAGES)(lambda sku: work())
            self.assertRaises(ConnectionError, price, "tea")
            self.assertEqual(price.renew("tea"), 350)
            self.assertRaises(ConnectionError, price.renew, "tea")
            self.assertEqual(price("tea"), 350)

    def test_a_batch_returns_a_cached_failure_beside_other_results(self):
        here, there = self.tables(completed_ttl=HOUR)
        self.assertRaises(ConnectionError, by_run, here, failing())
        tea, coffee = there.run_many(["tea", "coffee"], lambda keys: [420], error_ttl=OUTAGES, return_exceptions=True)
        self.assertIsInstance(tea, ConnectionError)
        self.assertEqual(coffee, 420)

    def test_a_batch_raises_its_exception_if_one_key_has_no_stale_result(self):
        here, there = self.tables(**ALWAYS_STALE)
        by_run(here, lambda: 350)
        self.assertRaises(ConnectionError, by_run_many, here, failing())
        self.assertEqual(by_run(there, lambda: 380), 350)

    def test_an_invalid_stale_result_does_not_hide_the_failure(self):
        here, there = self.tables(**ALWAYS_STALE)
        by_run(here, lambda: 350)
        by_run(here, failing())
        work = failing()
        self.assertRaises(ConnectionError, there.run, "tea", lambda: work(), valid=lambda _: False, error_ttl=OUTAGES)


class InMemory(Shared, unittest.TestCase):
    def tables(self, **options):
        table = Table(**options)
        self.addCleanup(table.close)
        return table, table

    def test_callers_get_the_exception_itself_and_get_finds_nothing(self):
        table, _ = self.tables(completed_ttl=HOUR)
        error = ConnectionError()
        self.assertRaises(ConnectionError, by_run, table, failing(error))
        with self.assertRaises(ConnectionError) as raised:
            table.run("tea", lambda: 350)
        self.assertIs(raised.exception, error)
        self.assertEqual(table.get("tea", "missing"), "missing")

    def test_an_unusable_option_is_rejected(self):
        table, _ = self.tables()
        for error_ttl in (5, 0, [ConnectionError], {KeyboardInterrupt: 5}, {"OSError": 5}, {OSError: "5"}):
            with self.subTest(error_ttl):
                self.assertRaises(TypeError, by_run, table, lambda: 350, error_ttl)
                self.assertRaises(TypeError, table.run_many, [], list, error_ttl=error_ttl)
                self.assertRaises(TypeError, dedupe, table, error_ttl=error_ttl)

        def stream():
            yield 350

        self.assertRaisesRegex(TypeError, "generator", dedupe(table, error_ttl=OUTAGES), stream)

    def test_at_most_once_rejects_the_option(self):
        table, _ = self.tables(at_most_once=True, completed_ttl=HOUR)
        for call in CALLS:
            self.assertRaisesRegex(InvalidArgument, "error_ttl", call, table, lambda: 350)


class OverStore(Shared, unittest.TestCase):
    def tables(self, **options):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        tables = [Table(f"sqlite:{folder.name}/cache.db", **options) for _ in range(2)]
        for table in tables:
            self.addCleanup(table.close)
        return tables

    def restored(self, error, listed):
        here, there = self.tables()
        self.assertRaises(type(error), by_run, here, failing(error), {listed: HOUR})
        with self.assertRaises(listed) as raised:
            by_run(there, lambda: 350, {listed: HOUR})
        self.assertIsInstance(raised.exception, CalleeFailed)
        return raised.exception

    def test_a_restored_exception_can_be_printed_and_pickled_but_has_no_attributes(self):
        error = self.restored(HTTPError("http://127.0.0.1/tea", 503, "Unavailable", {}, mock.Mock()), URLError)
        for each in (error, pickle.loads(pickle.dumps(error))):
            self.assertIsInstance(each, HTTPError)
            self.assertEqual((str(each), each.kind), ("HTTP Error 503: Unavailable", "urllib.error.HTTPError"))
            self.assertIn("Unavailable", traceback.format_exception_only(type(each), each)[0])
            self.assertRaisesRegex(AttributeError, "error_ttl", getattr, each, "filename_of_response")

    def test_a_class_that_cannot_be_subclassed_is_restored_as_its_base(self):
        class Final(ConnectionError):
            def __init_subclass__(cls):
                raise TypeError("this class is final")

        error = self.restored(Final("down"), OSError)
        self.assertIsInstance(error, ConnectionError)
        self.assertIn("Final: down", str(error))

    @unittest.skipIf(sys.version_info < (3, 11), "exception groups are new in Python 3.11")
    def test_a_group_is_restored_as_a_group(self):
        group = builtins.ExceptionGroup
        error = self.restored(group("both are down", [ConnectionError(), TimeoutError()]), group)
        for each in (error, pickle.loads(pickle.dumps(error))):
            self.assertIsNotNone(each.subgroup(CalleeFailed))
            self.assertIn("both are down", traceback.format_exception(each)[0])

    def test_listing_exception_itself_restores_the_original_class(self):
        self.assertIsInstance(self.restored(KeyError("tea"), Exception), KeyError)

    def test_a_restored_exception_is_cached_by_the_function_around_it(self):
        inner = self.restored(TimeoutError("down"), OSError)
        outer = self.restored(inner, OSError)
        self.assertIsInstance(outer, TimeoutError)
        self.assertIs(type(outer), type(inner))
        self.assertEqual(str(outer), "down")

    def test_a_caller_without_the_option_gets_callee_failed(self):
        here, there = self.tables()
        self.assertRaises(ConnectionError, by_run, here, failing())
        self.assertRaisesRegex(CalleeFailed, "the upstream is down", there.run, "tea", lambda: 350)

    def test_a_failure_that_exceeds_the_size_limit_is_not_cached(self):
        here, there = self.tables(max_response_len=16)
        self.assertRaises(ConnectionError, by_run, here, failing())
        self.assertEqual(by_run(there, lambda: 350), 350)
