"""Tests generators with ``background=False``, and the leases of streams."""

import asyncio
import gc
import itertools
import sqlite3
import threading
import unittest
import weakref
from contextlib import closing
from types import SimpleNamespace

from test_generators import LONG, Model, chat

from onceflight import Cancelled, Stale, Table, Timeout, Unknown, WouldDeadlock, dedupe
from onceflight._common import streams

from stores import Sqlite
from support import PATIENCE, Thread, until


def foreground(table, fn, **options):
    return chat(table, fn, background=False, **options)


def until_readers(table, count):
    until(
        lambda: sum(each.readers for key, each in streams._open.copy().items() if key[0] is table) == count, "readers"
    )


def thread_ids(_):
    for _ in range(3):
        yield threading.get_ident()


class Session:
    is_open = True

    def rollback(self):
        self.is_open = False

    commit = rollback


def report(holder, session):
    for line in range(3):
        yield line, session.is_open, threading.get_ident()


def whole_report():
    return [(line, True, threading.get_ident()) for line in range(3)]


class Sessions(Sqlite, unittest.TestCase):
    def decorate(self, table, fn=report, **options):
        return dedupe(table, key=lambda *_, **__: "k", scope=self.key(), **options)(fn)

    def test_generator_stops_with_the_caller_that_passed_a_session(self):
        for table in (Table(completed_ttl=LONG), self.table()):
            stream, session = self.decorate(table), Session()
            next(stream(None, session=session))
            session.rollback()
            self.assertEqual(list(stream(None, Session())), whole_report())

    def test_session_is_found_in_attributes(self):
        class Service:
            __slots__ = ("repository",)

            @dedupe(Table())
            def threads(self):
                yield threading.get_ident()

        class WeaklyReferableService(Service):
            pass

        with closing(sqlite3.connect(":memory:")) as connection:
            for repository in (connection, connection.cursor(), SimpleNamespace(session=Session()), object()):
                service = WeaklyReferableService()
                service.repository = repository
                with self.subTest(repository):
                    self.assertEqual(next(service.threads()) == threading.get_ident(), type(repository) is not object)

    def test_other_objects_with_similar_methods_leave_the_generator_in_the_background(self):
        class Deployment:
            commit = "HEAD"

            def rollback(self):
                pass

        class KafkaProducer:
            def abort_transaction(self):
                pass

        for argument in (Deployment(), KafkaProducer()):
            with self.subTest(argument):
                self.assertNotEqual(next(self.decorate(Table(), thread_ids)(argument)), threading.get_ident())

    def test_other_readers_do_not_continue_with_the_closed_session(self):
        for table, background in itertools.product((Table(completed_ttl=LONG), self.table()), (None, False)):
            stream, session = self.decorate(table, background=background), Session()
            first, second = stream(None, session), stream(None, Session())
            next(first)
            next(second)
            first.close()
            session.rollback()
            self.assertEqual(list(stream(None, Session())), whole_report())
            self.assertRaisesRegex(Cancelled, "background=True", next, second)

    def test_later_reader_may_leave(self):
        stream = self.decorate(Table())
        first = stream(None, Session())
        items = [next(first)]
        next(stream(None, Session()))
        self.assertEqual([*items, *first], whole_report())

    def test_generator_finishes_in_the_background_if_asked(self):
        table = Table(completed_ttl=LONG)
        next(self.decorate(table, background=True)(None, Session()))
        until(lambda: table.stats().completed == 1)

    def test_forget_closes_the_stream_without_a_session_argument(self):
        stream, session = self.decorate(Table(completed_ttl=LONG)), Session()
        session.rollback()
        first = stream(None, session)
        next(first)
        stream.forget(None, None)
        self.assertEqual(list(stream(None, Session())), whole_report())

    def test_async_generator_stops_with_its_session(self):
        async def lines(session):
            for _ in range(2):
                yield session.is_open

        async def main():
            stream, session = self.decorate(Table(completed_ttl=LONG), lines), Session()
            first, second = stream(session), stream(Session())
            await first.__anext__()
            await second.__anext__()
            await first.aclose()
            session.rollback()
            with self.assertRaises(Cancelled):
                await second.__anext__()
            return [line async for line in stream(Session())]

        self.assertEqual(asyncio.run(main()), [True, True])


class Threads(Sqlite, unittest.TestCase):
    def tables(self):
        return Table(completed_ttl=LONG), self.table(scope=self.key())

    def test_first_reader_runs_the_generator_for_all(self):
        for table in self.tables():
            stream, mine = foreground(table, thread_ids), [threading.get_ident()] * 3
            first = stream("k")
            next(first)
            other = Thread(list, stream("k"))
            until_readers(table, 2)
            self.assertEqual((list(first), other.result(), Thread(list, stream("k")).result()), (mine[1:], mine, mine))

    def test_next_reader_continues_when_the_first_leaves(self):
        for table in self.tables():
            stream = foreground(table, thread_ids)
            first = stream("k")
            next(first)
            other = Thread(lambda: (list(stream("k")), threading.get_ident()))
            until_readers(table, 2)
            first.close()
            items, successor = other.result()
            self.assertEqual((items, list(stream("k"))), ([threading.get_ident(), successor, successor],) * 2)

    def test_readers_on_one_thread_may_alternate(self):
        stream = foreground(Table(), model := Model("a", "b", "c", None))
        first, second = stream("k"), stream("k")
        self.assertEqual([next(first), *second, *first, model.calls], ["a", "a", "b", "c", "b", "c", 1])

    def test_generator_stops_with_its_last_reader_and_is_not_cached(self):
        for table in self.tables():
            stream = foreground(table, model := Model("a", "b", None))
            self.assertEqual((next(stream("k")), model.has_ended.is_set()), ("a", True))
            self.assertEqual((list(stream("k")), model.calls), (["b"], 2))

    def test_unfinished_generator_blocks_its_key_with_at_most_once(self):
        stream = foreground(self.table(at_most_once=True), Model("a"))
        next(stream("k"))
        self.assertRaises(Unknown, next, stream("k"))

    def test_error_reaches_all_readers_and_is_not_cached(self):
        for table in self.tables():
            stream = foreground(table, Model("a", OSError("overloaded"), "b", None))
            readers = [stream("k"), stream("k")]
            self.assertEqual([next(each) for each in readers], ["a", "a"])
            for reader in readers:
                self.assertRaisesRegex(OSError, "overloaded", next, reader)
            self.assertEqual(list(stream("k")), ["b"])

    def test_only_the_reader_that_refreshes_waits(self):
        for table in self.tables():
            stream = foreground(table, model := Model("old", None), ttl=LONG, renew_before=LONG)
            list(stream("k"))
            refreshing = Thread(list, stream("k"))
            until(lambda: model.calls == 2, "the refresh")
            self.assertEqual(list(stream("k")), ["old"])
            model.feed("new", None)
            self.assertEqual(refreshing.result(), ["new"])

    def test_follower_times_out_while_the_first_reader_pauses(self):
        stream = foreground(Table(), thread_ids, timeout=0.01)
        first = stream("k")
        next(first)
        self.assertRaises(Timeout, Thread(list, stream("k")).result)
        self.assertEqual(len(list(first)), 2)

    def test_stream_above_the_limit_is_not_shared_or_cached(self):
        for table in (Table(completed_ttl=LONG, max_response_len=1000), self.table(max_response_len=1000)):
            runs = itertools.count()
            stream = foreground(table, lambda _: (yield from [next(runs)] * 200))
            first = stream("k")
            self.assertEqual(list(itertools.islice(first, 100)), [0] * 100)
            self.assertEqual([list(stream("k")), list(first), list(stream("k"))], [[1] * 200, [0] * 100, [2] * 200])

    def test_generator_that_reads_itself_is_rejected(self):
        stream = foreground(Table(), lambda key: (yield from stream(key)))
        self.assertRaises(WouldDeadlock, list, stream("k"))

    def test_items_are_freed_without_the_garbage_collector(self):
        stream = foreground(Table(), lambda _: (yield Model()))
        self.assertEqual([each() for each in list(map(weakref.ref, stream("k")))], [None])

    def test_many_readers_that_come_and_go_see_the_same_items(self):
        stream = foreground(Table(), lambda _: (yield from range(50)))

        def read(step):
            for count in range(1, 60, step):
                self.assertEqual(list(itertools.islice(stream("k"), count)), list(range(min(count, 50))))

        for thread in [Thread(read, step) for step in (1, 2, 3, 5)]:
            thread.result()


class Leases(Sqlite, unittest.TestCase):
    def hanging(self, items):
        """Yields functions whose first run hangs after these items."""
        for table in (Table(lease=0.2), self.table(lease=0.2, max_lead=0.2)):
            for background in (True, False):
                started, resumed = threading.Event(), threading.Event()

                @dedupe(table, scope=self.key(), ttl=0, background=background)
                def stream():
                    if not started.is_set():
                        started.set()
                        yield from items
                        resumed.wait(PATIENCE)
                    yield "last"

                leader = Thread(list, stream())
                started.wait(PATIENCE)
                yield stream
                resumed.set()
                self.assertRaises(Stale, leader.result)

    def test_reader_without_items_takes_over(self):
        for stream in self.hanging([]):
            self.assertEqual(list(stream()), ["last"])

    def test_reader_with_items_gets_stale_and_can_read_again(self):
        for stream in self.hanging(["first"]):
            reader = stream()
            if next(reader) == "first":  # On a slow machine the lease has ended already, and this reader took over.
                self.assertRaises(Stale, next, reader)
            reader.close()
            self.assertEqual(list(stream()), ["last"])


class Tasks(Sqlite, unittest.IsolatedAsyncioTestCase):
    def chat(self, table, **options):
        self.words, self.tasks, self.calls = asyncio.Queue(), [], 0

        async def stream(_):
            self.calls += 1
            while (word := await self.words.get()) is not None:
                self.tasks.append(asyncio.current_task())
                yield word

        return foreground(table, stream, **options)

    def feed(self, *words):
        for word in words:
            self.words.put_nowait(word)

    async def start_reading(self, items):
        async def read():
            return [item async for item in items]

        task = asyncio.ensure_future(read())
        await asyncio.sleep(0)
        return task

    async def test_first_reader_runs_the_generator_and_the_next_continues(self):
        for table in (Table(completed_ttl=LONG), self.table()):
            stream = self.chat(table)
            self.feed("a", "b", None)
            first = stream("k")
            await first.__anext__()
            other = await self.start_reading(stream("k"))
            await first.aclose()
            self.assertEqual((await other, self.tasks), (["a", "b"], [asyncio.current_task(), other]))
            self.assertEqual(([word async for word in stream("k")], self.calls), (["a", "b"], 1))

    async def test_reader_without_items_starts_again_if_the_first_is_cancelled(self):
        stream = self.chat(Table())
        first, other = await self.start_reading(stream("k")), await self.start_reading(stream("k"))
        first.cancel()
        self.feed("a", None)
        self.assertEqual((await other, self.calls), (["a"], 2))

    async def test_reader_with_items_gets_an_error_if_the_first_is_cancelled(self):
        stream = self.chat(Table(completed_ttl=LONG))
        self.feed("a")
        first, other = await self.start_reading(stream("k")), await self.start_reading(stream("k"))
        first.cancel()
        with self.assertRaises(Cancelled):
            await other
        self.feed("b", None)
        self.assertEqual([word async for word in stream("k")], ["b"])

    async def test_next_reader_continues_after_the_first_readers_task_has_failed(self):
        async def fail(items):
            await items.__anext__()
            others.append(await self.start_reading(stream("k")))
            raise ConnectionResetError

        others = []
        for table in (Table(), self.table()):
            stream = self.chat(table)
            self.feed("a", "b", None)
            await asyncio.gather(fail(stream("k")), return_exceptions=True)
            self.tasks.clear()
            await asyncio.sleep(0)  # The loop refers to the result of `gather` until its next iteration.
            gc.collect()
            self.assertEqual((await asyncio.wait_for(others.pop(), PATIENCE), self.calls), (["a", "b"], 1))

    async def test_refresh_runs_in_the_readers_task(self):
        stream = self.chat(Table(), ttl=LONG, renew_before=LONG)
        self.feed("old", None, "new", None)
        self.assertEqual([word async for word in stream("k")] + [word async for word in stream("k")], ["old", "new"])
        self.assertEqual(set(self.tasks), {asyncio.current_task()})


if __name__ == "__main__":
    unittest.main()
