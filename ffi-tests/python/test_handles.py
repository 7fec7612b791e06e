"""The library decides how long the objects of an in-memory table live, also if a call is interrupted."""

import asyncio
import gc
import math
import os
import pickle
import random
import sys
import weakref
from collections import Counter
from contextlib import suppress

import pytest

import onceflight
from onceflight import Table, Unknown, dedupe
from onceflight._objects import Objects

LONG = 3600
PACKAGE = os.path.dirname(onceflight.__file__)


class Value:
    def __init__(self, content=None):
        self.content = content


def test_interrupt_while_a_result_is_measured_does_not_repeat_the_work():
    def interrupt(value):
        raise KeyboardInterrupt

    table = Table(completed_ttl=LONG, at_most_once=True, weigher=interrupt)
    with pytest.raises(KeyboardInterrupt):
        table.run("order", Value)
    with pytest.raises(Unknown):
        table.run("order", pytest.fail)
    assert len(table._objects) == 0


def call_with_interrupt(call, point):
    """Raises KeyboardInterrupt at this point of the call, and returns whether the call has that many.

    Python handles a signal at the start of a function, and after a call of a built-in function.
    """
    points = iter(range(point))

    def interrupt(frame, event, _):
        is_point = event in ("call", "c_return") and frame.f_code.co_filename.startswith(PACKAGE)
        # Python ignores an exception in a finalizer.
        if is_point and not is_in_finalizer(frame) and next(points, None) is None:
            raise KeyboardInterrupt

    try:
        sys.setprofile(interrupt)
        with suppress(LookupError, Unknown):
            call()
    except KeyboardInterrupt:
        return True
    finally:
        sys.setprofile(None)
    return False


def is_in_finalizer(frame):
    while frame is not None and frame.f_code is not call_with_interrupt.__code__:
        if frame.f_code.co_name == "__del__":
            return True
        frame = frame.f_back
    return False


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # An interrupt may precede its start.
@pytest.mark.parametrize("options", [{"at_most_once": True}, {"max_completed": 5}, {"max_completed_bytes": 30_000}])
def test_interrupts_neither_repeat_work_nor_leak(options):
    rng = random.Random(1)
    table = Table(completed_ttl=math.inf, **options)
    runs = Counter()
    alive = weakref.WeakSet()

    def work(number):
        runs[number] += 1
        value = Value(bytes(5000) if number % 2 else None)
        alive.add(value)
        if number % 5 == 0:
            raise LookupError(value)
        return number if number % 3 == 0 else value

    by_number = dedupe(table, key=lambda number: number)(work)
    by_alias = dedupe(table, key=lambda number: [number])(work)
    calls = [
        by_number,
        by_alias,
        lambda number: table.run(number, lambda: work(number)),
        lambda number: table.run(number, lambda: work(number), lease=LONG),
    ]
    by_alias.cache_clear()
    interrupts = 0
    for number in range(400):
        call = rng.choice(calls)
        for _ in range(2):
            interrupts += call_with_interrupt(lambda: call(number), int(rng.expovariate(1 / 25)))
        with suppress(LookupError, Unknown):
            call(number)  # A lead that an interrupt had lost would block this call.
        if "at_most_once" in options:
            assert runs[number] <= 1, number
        else:
            change = rng.choice([by_number.forget, by_number.renew, lambda number: table.insert(number, work(number))])
            interrupts += call_with_interrupt(lambda: change(number), rng.randrange(80))
    assert interrupts > 200

    table.clear()
    gc.collect()
    objects = table._objects
    assert (len(alive), len(objects), table.stats().completed_bytes) == (0, 0, 0)
    assert (objects.aliases, table._core.leading) == ({}, {})


def test_cycle_through_a_cached_result_is_collected():
    class Service:
        def __init__(self):
            self.table = Table(completed_ttl=LONG)
            self.load = dedupe(self.table)(lambda item: Value(self))

    service = Service()
    service.table.run("k", lambda: Value(service))
    service.table.insert("inserted", [service])
    for item in (7, 7, [7], [7]):
        service.load(item)
    service = weakref.ref(service)
    gc.collect()
    assert service() is None


@dedupe(Table(completed_ttl=LONG))
def load_by_name(item):
    return Value(item)


def test_decorated_function_is_pickled_by_its_name():
    assert pickle.loads(pickle.dumps(load_by_name))(7) is load_by_name(7)


def test_many_finalizers_that_use_the_table_do_not_nest():
    table = Table(completed_ttl=LONG)
    depths = []

    class Tidy:
        def __del__(self):
            table.forget("other")
            depth = 0
            frame = sys._getframe()
            while frame := frame.f_back:
                depth += 1
            depths.append(depth)

    for key in range(20):
        table.run(key, Tidy)
    table.clear()
    assert (len(depths), len(set(depths))) == (20, 1)


def test_batch_frees_an_uncached_result_that_it_has_followed():
    table = Table()
    alive = weakref.WeakSet()

    async def main():
        has_joined = asyncio.Event()

        async def load_one():
            await has_joined.wait()
            value = Value()
            alive.add(value)
            return value

        async def load_others(keys):
            has_joined.set()
            await leader
            return keys

        leader = asyncio.ensure_future(table.aio.run("followed", load_one))
        await asyncio.sleep(0)
        await table.aio.run_many(["followed", "other"], load_others)

    asyncio.run(main())
    gc.collect()
    assert len(alive) == 0


def call_with_thread_switch(call, function, other_thread):
    """Calls ``other_thread`` when the call enters this function, where Python may switch threads."""

    def switch(frame, event, _):
        if event == "call" and frame.f_code is function.__code__:
            sys.setprofile(None)
            other_thread()

    try:
        sys.setprofile(switch)
        return call()
    finally:
        sys.setprofile(None)


# After a fork in C, as in uWSGI, the first thread that notices it resets the table while the others are running.


def test_result_is_found_if_another_thread_resets_the_table_during_the_call():
    table = Table(completed_ttl=LONG)
    value = call_with_thread_switch(lambda: table.run("k", Value), Table._take, table._start_in_child)
    assert table.run("k", Value) is value


def test_results_are_freed_if_another_thread_calls_during_the_reset():
    table = Table(completed_ttl=LONG)
    call_with_thread_switch(table._start_in_child, Objects.__init__, lambda: table.get("early"))
    value = weakref.ref(table.run("k", Value))
    table.forget("k")
    assert value() is None
