"""Tests ``one_at_a_time``: its lead, its use as a decorator, and the tracking of each key's holder."""

import asyncio
import contextlib
import functools
import gc
import itertools
import threading
import unittest

from onceflight import Stale, Table, Timeout, WouldDeadlock

from stores import Sqlite, Thread, on_every_store
from support import PATIENCE, until_waiting


class Cases:
    def test_fencing_token_grows_with_each_holder(self):
        table, key, fences = self.table(), self.key(), []

        async def enter():
            async with table.aio.one_at_a_time(key) as lead:
                fences.append(lead.details().fence)

        for _ in range(2):
            with table.one_at_a_time(key) as lead:
                lead.renew()
                fences.append(lead.details().fence)
            asyncio.run(enter())
        self.assertEqual((len(fences), fences), (4, sorted(set(fences))))

    def test_failed_task_releases_the_lock_of_its_generator_after_the_cleanup(self):
        table = self.table()
        key = self.key()
        shared_lock = table.aio.one_at_a_time(key)

        async def words(is_shared):
            async with shared_lock if is_shared else table.aio.one_at_a_time(key) as lead:
                try:
                    yield "good"
                finally:
                    lead.renew()  # This raises if the lock has been released already.

        async def fail(is_shared, has_cycle):
            stream = words(is_shared)
            await stream.__anext__()
            raise ConnectionResetError(asyncio.current_task() if has_cycle else None)

        async def main(*options):
            errors = []
            asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
            await asyncio.gather(fail(*options), return_exceptions=True)
            await asyncio.sleep(0)  # The loop refers to the result of `gather` until its next iteration.
            gc.collect()
            async with table.aio.one_at_a_time(key, timeout=PATIENCE):
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
            gc.collect()
            return errors

        for is_shared, has_cycle in itertools.product((False, True), repeat=2):
            self.assertEqual(asyncio.run(main(is_shared, has_cycle)), [], (is_shared, has_cycle))

    def test_renew_reports_a_lost_lock(self):
        table, key = self.table(lease=0.05, heartbeat=False), self.key()

        def take_over():
            with table.one_at_a_time(key) as lead:
                lead.renew(60)

        with self.assertRaises(Stale), table.one_at_a_time(key) as lead:
            Thread(take_over).result()
            self.assertRaises(Stale, lead.renew)

    def test_threads_and_tasks_share_one_lock_object(self):
        table, key, steps = self.table(), self.key(), []
        lock, async_lock = table.one_at_a_time(key), table.aio.one_at_a_time(key)

        def on_thread(number):
            with lock:
                steps.append(number)
                self.assertRaises(WouldDeadlock, lock.__enter__)
                steps.append(number)

        async def in_task(number):
            async with async_lock:
                steps.append(number)
                await asyncio.sleep(0)
                steps.append(number)

        async def main():
            await asyncio.gather(*map(in_task, range(3, 6)))

        threads = [Thread(on_thread, number) for number in range(3)]
        asyncio.run(main())
        for thread in threads:
            thread.result()
        self.assertEqual((sorted(steps[::2]), steps[::2]), (list(range(6)), steps[1::2]))

    def test_holder_that_lost_a_shared_lock_object_does_not_release_its_successor(self):
        lock = self.table(lease=0.05, heartbeat=False).one_at_a_time(self.key())
        has_entered, may_leave = threading.Event(), threading.Event()

        def hold():
            with self.assertRaises(Stale), lock:
                has_entered.set()
                may_leave.wait(PATIENCE)

        first = Thread(hold)
        has_entered.wait(PATIENCE)
        with lock as lead:
            may_leave.set()
            first.result()
            lead.renew(60)

    def test_decorated_coroutines_do_not_overlap(self):
        table, key = self.table(), self.key()
        for lock in (table.one_at_a_time(key), table.aio.one_at_a_time(key)):
            steps = []

            @lock
            async def command(number):
                steps.append(number)
                await asyncio.sleep(0)
                steps.append(number)
                return number

            async def main():
                return await asyncio.gather(*map(command, range(3)))

            self.assertEqual(asyncio.run(main()), [0, 1, 2])
            self.assertEqual(steps[::2], steps[1::2])

    def test_callers_enter_in_order_of_arrival_although_every_holder_raises(self):
        table, key, order = self.table(), self.key(), []

        def enter(number):
            with contextlib.suppress(ValueError), table.one_at_a_time(key):
                order.append(number)
                raise ValueError

        with contextlib.suppress(ValueError), table.one_at_a_time(key):
            threads = []
            for number in range(4):
                threads.append(Thread(enter, number))
                until_waiting(table, number + 1)
            raise ValueError
        for thread in threads:
            thread.result()
        self.assertEqual(order, [0, 1, 2, 3])

    def test_decorated_function_holds_the_lock(self):
        table, key = self.table(), self.key()

        @table.one_at_a_time(key)
        def command():
            self.assertRaises(Timeout, Thread(table.one_at_a_time(key, timeout=0).__enter__).result)
            return "done"

        self.assertEqual([command(), command()], ["done", "done"])


@on_every_store
class Stores(Sqlite, Cases, unittest.TestCase):
    pass


class Memory(Cases, unittest.TestCase):
    table = Table

    def key(self):
        return "account"

    def test_decorator_rejects_code_that_would_run_outside_the_lock(self):
        async def stream():
            yield

        table = Table()
        for lock in (table.one_at_a_time("k"), table.aio.one_at_a_time("k")):
            for generator in (stream, lambda: (yield)):
                self.assertRaisesRegex(TypeError, "generator", lock, generator)
        self.assertRaisesRegex(TypeError, "without the lock", table.one_at_a_time("k")(lambda: asyncio.sleep(0)))

    def test_wrapped_generator_is_rejected_unless_the_wrapper_consumes_it(self):
        def rows():
            yield 1

        async def stream():
            yield 1

        lock, wrap = Table().one_at_a_time("k"), functools.wraps(rows)
        managers = contextlib.contextmanager(rows), contextlib.asynccontextmanager(stream)
        for fn in (*managers, lambda: rows(), lambda: stream(), wrap(lambda: map(str, rows()))):
            self.assertRaisesRegex(TypeError, "without the lock", lock(fn))
        self.assertEqual(lock(wrap(lambda: list(rows())))(), [1])

    def test_holder_that_finishes_during_its_predecessors_cleanup_can_enter_again(self):
        """The first holder pops its successor's entry, and the successor settles before that entry is put back."""
        table, successors = Table(), []

        class Interleaved(dict):
            def pop(self, name, default):
                if successors:
                    return super().pop(name, default)
                successors.append(table.begin(name, same_thread=True))
                popped = super().pop(name, default)
                successors[0].cancel()
                return popped

        table._core.leading = Interleaved()
        table.begin("k").cancel()
        self.assertEqual(table._core.leading, {})

    def test_block_that_is_dropped_without_an_exit_releases_its_lock(self):
        table = Table()
        stack = contextlib.AsyncExitStack()

        async def main():
            await asyncio.create_task(stack.enter_async_context(table.aio.one_at_a_time("k")))
            stack.pop_all()
            async with table.aio.one_at_a_time("k", timeout=PATIENCE) as lead:
                self.assertFalse(lead.settled)

        asyncio.run(main())

    def test_contending_threads_get_no_false_deadlock(self):
        table, count = Table(), [0]

        def increment():
            for _ in range(300):
                with table.one_at_a_time("k"):
                    count[0] += 1

        for thread in [Thread(increment) for _ in range(4)]:
            thread.result()
        self.assertEqual((count, table._locks._core.leading), ([1200], {}))


if __name__ == "__main__":
    unittest.main()
