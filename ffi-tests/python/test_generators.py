"""Tests ``@dedupe`` on generators, where several readers share one stream."""

import asyncio
import atexit
import gc
import itertools
import queue
import sys
import threading
import unittest
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from stores import Sqlite
from support import PATIENCE, onceflight, python, until

Table, dedupe = onceflight.Table, onceflight.dedupe
LONG = 3600


class Model:
    """A generator function that yields the words which the test feeds it. It stops at None, and raises exceptions."""

    def __init__(self, *words):
        self.words, self.calls, self.has_ended = queue.Queue(), 0, threading.Event()
        self.feed(*words)

    def feed(self, *words):
        for word in words:
            self.words.put(word)

    def __call__(self, prompt):
        self.calls += 1
        try:
            while (word := self.words.get(timeout=PATIENCE)) is not None:
                if isinstance(word, Exception):
                    raise word
                yield word
        finally:
            self.has_ended.set()


def chat(table, model, **options):
    return dedupe(table, key=str, scope="chat", **options)(model)


class Threads(Sqlite, unittest.TestCase):
    def test_late_caller_reads_the_stream_from_its_start(self):
        for table in (Table(), self.table()):
            stream = chat(table, model := Model("Tea"))
            first, second, slow = stream("tea?"), stream("tea?"), stream("tea?")
            self.assertEqual([next(each) for each in (first, second, slow)], ["Tea"] * 3)
            first.close()
            model.feed("is", "ready", None)
            self.assertEqual((list(second), list(slow), model.calls), (["is", "ready"], ["is", "ready"], 1))

    def test_finished_stream_frees_its_items_without_the_garbage_collector(self):
        @dedupe(Table())
        def models():
            yield Model()

        @dedupe(Table())
        async def models_async():
            yield Model()

        async def read():
            return [weakref.ref(item) async for item in models_async()]

        gc.disable()
        self.addCleanup(gc.enable)
        for (reference,) in ([weakref.ref(item) for item in models()], asyncio.run(read())):
            until(lambda: reference() is None)

    def test_uncached_stream_ends_with_its_last_reader(self):
        stream = chat(Table(), model := Model("Tea"))
        self.assertEqual(next(stream("tea?")), "Tea")
        self.assertTrue(model.has_ended.wait(PATIENCE))
        model.feed("Coffee", None)
        self.assertEqual((list(stream("tea?")), model.calls), (["Coffee"], 2))
        # Over a store the generator runs ahead of its readers, so it stops only at its next item.
        self.assertEqual(next(chat(self.table(completed_ttl=0), model := Model("Tea"))("tea?")), "Tea")
        model.feed("is ready")
        self.assertTrue(model.has_ended.wait(PATIENCE))

    def test_cached_stream_runs_to_its_end(self):
        memory = Table(completed_ttl=LONG)
        for one, other in ((memory, memory), (self.table(), self.table())):
            model = Model("Tea")
            self.assertEqual(next(chat(one, model)("tea?")), "Tea")
            model.feed("is ready", None)
            stream = chat(other, model)
            self.assertEqual(([list(stream("tea?")) for _ in range(2)], model.calls), ([["Tea", "is ready"]] * 2, 1))
            model.feed("Anew", None)
            self.assertEqual(list(stream.renew("tea?")), ["Anew"])

    def test_error_follows_the_items_and_is_not_cached(self):
        stream = chat(Table(completed_ttl=LONG), model := Model("Tea"))
        readers = [stream("tea?"), stream("tea?")]
        self.assertEqual([next(each) for each in readers], ["Tea"] * 2)
        model.feed(OSError("overloaded"), "Coffee", None)
        for reader in readers:
            self.assertRaisesRegex(OSError, "overloaded", next, reader)
        self.assertEqual(list(stream("tea?")), ["Coffee"])

    def test_an_endless_stream_takes_bounded_memory(self):
        @dedupe(Table(completed_ttl=LONG, max_response_len=1000), key=str)
        def count(name):
            yield from itertools.count()

        fast = count("k")
        self.assertEqual(list(itertools.islice(fast, 500)), list(range(500)))
        self.assertEqual((next(count("k")), next(fast)), (0, 500))

    def test_lagging_reader_gets_an_error(self):
        stream = chat(Table(max_response_len=1000), Model(*["word"] * 100, None))
        fast, slow = stream("k"), stream("k")
        next(fast), next(slow)
        self.assertEqual(len(list(fast)), 99)
        self.assertRaisesRegex(onceflight.TooLarge, "behind", next, slow)

    def test_outdated_list_is_returned_immediately(self):
        table = Table(completed_ttl=LONG, renew_before=LONG)
        stream = dedupe(table)(model := Model("old", None))
        self.assertEqual([list(stream("k")) for _ in range(3)], [["old"]] * 3)
        model.feed("new", None, "new", None)
        until(lambda: table.stats().in_flight == 0 and model.calls == 2, "the renewal")
        self.assertEqual(list(stream("k")), ["new"])

    def test_reader_waits_for_its_refresh_with_an_explicit_key(self):
        for table in (Table(), self.table()):
            stream = chat(table, model := Model("old", "list", None), ttl=LONG, renew_before=LONG)
            list(stream("k"))
            with ThreadPoolExecutor(1) as pool:
                refresher = pool.submit(list, stream("k"))
                until(lambda: model.calls == 2, "the refresh")
                self.assertEqual(list(stream("k")), ["old", "list"])
                model.feed("new", "list", None)
                self.assertEqual(refresher.result(), ["new", "list"])
            model.feed("partial", OSError("no model"))
            with self.assertLogs("onceflight"):
                self.assertEqual(list(stream("k")), ["new", "list"])

    def test_call_options_apply(self):
        model = Model([1])
        stream = dedupe(Table(), key=lambda _: "k", fingerprint=str, timeout=0.01, copy=True, scope="chat")(model)
        first, second = stream("tea"), stream("tea")
        next(first).append(2)
        self.assertEqual(next(second), [1])
        self.assertRaises(onceflight.Mismatch, next, stream("coffee"))
        self.assertRaises(onceflight.Timeout, next, second)
        model.feed(None)
        self.assertEqual(list(first), [])

    def test_paused_reader_does_not_block_another_process(self):
        paused, other = (chat(self.table(), Model("a", "b", None), ttl=0)("tea") for _ in range(2))
        self.assertEqual((next(paused), list(other)), ("a", ["a", "b"]))

    def test_oversized_stream_does_not_block_a_new_caller(self):
        stream = chat(self.table(max_response_len=2000), lambda _: (yield from itertools.repeat("x" * 100)))
        first = stream("tea")
        self.assertEqual(len(list(itertools.islice(first, 60))), 60)
        self.assertEqual(next(stream("tea")), "x" * 100)

    def test_exit_waits_for_a_stored_stream(self):
        program = (
            "import atexit, sys, threading, onceflight; ends = threading.Event()\n"
            "@onceflight.dedupe(onceflight.Table(sys.argv[1]), key=str, scope='chat')\n"
            "def ask(_): yield 'a'; ends.wait(); yield 'b'\n"
            "next(ask('tea')); atexit.register(ends.set)"
        )
        with python("-c", program, self.url) as child:
            self.assertEqual(child.wait(), 0)
        self.assertEqual(list(chat(self.table(), Model("c", None))("tea")), ["a", "b"])

    def test_exit_of_a_forked_child_waits_for_its_stored_stream(self):
        """In newer versions of Python, multiprocessing clears the exit handlers that a child inherits."""
        program = (
            "import atexit, os, sys, threading, onceflight; ends = threading.Event()\n"
            "def ask(_): yield 'a'; ends.wait(); yield 'b'\n"
            "def chat(table): return onceflight.dedupe(table, key=str, scope='chat')(ask)\n"
            "with onceflight.Table(sys.argv[1] + '2') as table: ends.set(); list(chat(table)('milk')); ends.clear()\n"
            "if os.fork(): os.wait(); sys.exit()\n"
            "atexit._clear(); next(chat(onceflight.Table(sys.argv[1]))('tea')); atexit.register(ends.set)"
        )
        with python("-c", program, self.url) as child:
            self.assertEqual(child.wait(), 0)
        self.assertEqual(list(chat(self.table(), Model("c", None))("tea")), ["a", "b"])

    def test_exit_waits_for_each_stream_after_newer_handlers_and_before_older_ones(self):
        program = (
            "import atexit, sys, threading, onceflight; from onceflight._common.streams import Stream\n"
            "Stream.wait_until_finished = lambda *_: print('stream')\n"
            "@onceflight.dedupe(onceflight.Table(sys.argv[1]), key=str, scope='chat')\n"
            "def ask(_): yield 'a'; threading.Event().wait()\n"
            "for prompt in 'tea', 'milk': atexit.register(print, prompt); next(ask(prompt))"
        )
        with python("-c", program, self.url) as child:
            self.assertEqual(child.stdout.read().split(), ["stream", "milk", "stream", "tea"])

    @unittest.skipIf(sys.version_info >= (3, 14), "this Python frees the slot of a removed handler")
    def test_streams_share_one_exit_handler(self):
        """Each ``atexit.unregister`` scans the slots of all earlier handlers."""
        streams = [chat(table, lambda prompt: (yield prompt)) for table in (Table(), self.table())]
        with mock.patch("atexit.register", wraps=atexit.register) as register:
            for stream, prompt in itertools.product(streams, "abc"):
                self.assertEqual(list(stream(prompt)), [prompt])
        self.assertLessEqual(register.call_count, 1)

    def test_recursive_generator_is_rejected(self):
        @dedupe(Table(), key=str)
        def again(name):
            yield from again(name)

        self.assertRaises(onceflight.WouldDeadlock, list, again("k"))


class Tasks(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.words, self.calls, self.has_ended = asyncio.Queue(), 0, asyncio.Event()

    def chat(self, table):
        @dedupe(table, key=str)
        async def stream(prompt):
            self.calls += 1
            try:
                while (word := await self.words.get()) is not None:
                    yield word
            finally:
                self.has_ended.set()

        return stream

    async def test_stream_continues_after_the_first_reader_is_cancelled(self):
        stream, has_begun = self.chat(Table()), threading.Event()

        async def read():
            return [has_begun.set() or word async for word in stream("tea?")]

        first = stream("tea?")
        self.words.put_nowait("Tea")
        self.assertEqual(await first.__anext__(), "Tea")
        with ThreadPoolExecutor(1) as pool:
            other = asyncio.wrap_future(pool.submit(asyncio.run, read()))
            await asyncio.to_thread(has_begun.wait, PATIENCE)
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(first.__anext__(), 0.01)
            for word in ("is ready", None):
                self.words.put_nowait(word)
            self.assertEqual((await other, self.calls), (["Tea", "is ready"], 1))

    async def test_reader_waits_for_its_refresh_with_an_explicit_key(self):
        stream = self.chat(Table(completed_ttl=LONG, renew_before=LONG))
        for word in ("old", "new"):
            self.words.put_nowait(word), self.words.put_nowait(None)
            self.assertEqual([word async for word in stream("tea?")], [word])

    async def test_idle_producer_is_cancelled_with_its_last_reader(self):
        table = Table()
        reading = asyncio.ensure_future(self.chat(table)("tea?").__anext__())
        while not self.calls:
            await asyncio.sleep(0)
        reading.cancel()
        await asyncio.wait_for(self.has_ended.wait(), PATIENCE)

    async def test_replay_gives_other_tasks_a_turn(self):
        @onceflight.dedupe(Table(completed_ttl=LONG))
        async def numbers():
            yield 1

        for _ in range(5):
            turns = []
            asyncio.get_running_loop().call_soon(turns.append, 1)
            self.assertEqual([number async for number in numbers()], [1])
            self.assertEqual(turns, [1])

    async def test_cached_stream_runs_to_its_end(self):
        stream = self.chat(Table(completed_ttl=LONG))
        first = stream("tea?")
        self.words.put_nowait("Tea")
        await first.__anext__()
        await first.aclose()
        for word in ("is ready", None):
            self.words.put_nowait(word)
        await asyncio.wait_for(self.has_ended.wait(), PATIENCE)
        self.assertEqual(([word async for word in stream("tea?")], self.calls), (["Tea", "is ready"], 1))


if __name__ == "__main__":
    unittest.main()
