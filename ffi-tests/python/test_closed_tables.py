"""A closed table is freed with its last reference, whichever way it was used.

A reference cycle would keep the store's connections open until a garbage collection, which a large heap seldom gets.
"""

import asyncio
import gc
import warnings
import weakref
from contextlib import suppress

import pytest

from onceflight import Closed, Mismatch, NotKept, Table, Timeout, dedupe

from support import Thread, until, until_waiting

TTL = 3600
USES = []


@pytest.fixture(autouse=True)
def without_collection():
    gc.disable()
    yield
    gc.enable()


@pytest.fixture(params=["memory", "sqlite"])
def url(request, tmp_path):
    return "memory:" if request.param == "memory" else f"sqlite:{tmp_path}/table.db"


def use(function):
    """Registers a function that uses a table. Whatever it returns is dropped only after the table is closed."""
    USES.append(function)
    return function


def fail(*_):
    raise LookupError


async def load(*_):
    return "page"


async def fail_in_task(*_):
    raise LookupError


async def until_failed(*coroutines):
    """Runs each coroutine as a task. A failed task keeps its traceback, and with that the package's frames."""
    tasks, _ = await asyncio.wait([asyncio.ensure_future(coroutine) for coroutine in coroutines])
    assert all(isinstance(task.exception(), (LookupError, Mismatch, Timeout)) for task in tasks)


async def until_a_task_waits(table):
    while not table.stats().waiting:
        await asyncio.sleep(0.001)


@use
def run(table):
    for _ in range(2):
        table.run("k", str)


@use
def run_that_fails(table):
    with suppress(LookupError):
        table.run("k", fail)


@use
def batch(table):
    for _ in range(2):
        table.run_many(["a", "b"], list)


@use
def batch_that_fails(table):
    with suppress(LookupError):
        table.run_many(["a", "b"], fail)


@use
def refresh(table):
    for background in (True, False, True):
        table.run("k", str, renew_before=TTL, background=background)


@use
def follower(table):
    with table.begin("k") as lead:
        waiting = Thread(table.begin, "k")
        until_waiting(table, 1)
        lead.complete(b"page")
    assert waiting.result().data == b"page"


@use
def follower_that_times_out(table):
    with table.begin("k"), suppress(Timeout):
        table.run("k", str, timeout=0.001)


@use
def follower_of_a_failure(table):
    def call(work):
        with suppress(LookupError):
            table.run("k", work)

    def start_follower_and_fail():
        followers.append(Thread(call, fail))
        until_waiting(table, 1)
        fail()

    followers = []
    call(start_follower_and_fail)
    followers.pop().result()


@use
def rejected_call(table):
    table.run("k", str, fingerprint=1)
    with suppress(Mismatch):
        table.run("k", str, fingerprint=2)


@use
def result_that_cannot_be_shared(table):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)
        table.run("k", lambda: iter("ab"))
    with suppress(NotKept):
        table.run("k", str)


@use
def lead_that_outlives_the_table(table):
    return table.begin("k")


@use
def lead_that_completes_after_the_close(table):
    lead = table.begin("k")
    table.close()
    lead.complete(b"page")


@use
def call_after_the_close(table):
    table.close()
    with suppress(Closed):
        table.run("k", str)


@use
def lock(table):
    with table.one_at_a_time("k"):
        pass
    table.one_at_a_time("k")(str)()


@use
def lock_whose_block_fails(table):
    with suppress(LookupError), table.one_at_a_time("k"):
        fail()


@use
def decorated_function(table):
    @dedupe(table)
    def double(number):
        return 2 * number

    assert [double(1), double(1), double(1), double.renew(1)] == [2] * 4
    double.forget(1)


@use
def decorated_function_that_fails(table):
    with suppress(LookupError):
        dedupe(table, scope="pages")(fail)(1)


@use
def decorated_function_with_a_refresh(table):
    render = dedupe(table, key=str, scope="pages", renew_before=TTL)(lambda page: page)
    assert [render(1), render(1)] == [1, 1]


def read_generator(table, background):
    @dedupe(table, background=background)
    def rows(count):
        yield from range(count)
        if count == 1:
            fail()

    assert [list(rows(2)), list(rows(2)), list(rows.renew(2))] == [[0, 1]] * 3
    assert next(rows(3)) == 0
    with suppress(LookupError):
        list(rows(1))


@use
def background_generator(table):
    read_generator(table, True)


@use
def foreground_generator(table):
    read_generator(table, False)


async def read_async_generator(table, background):
    @dedupe(table, background=background)
    async def rows(count):
        for row in range(count):
            yield row
        if count == 1:
            fail()

    async def read(count):
        return [row async for row in rows(count)]

    assert [await read(2), await read(2)] == [[0, 1]] * 2
    await until_failed(read(1))


@use
def background_async_generator(table):
    asyncio.run(read_async_generator(table, True))


@use
def foreground_async_generator(table):
    asyncio.run(read_async_generator(table, False))


def use_in_task(coroutine_function):
    def run_loop(table):
        asyncio.run(coroutine_function(table))

    run_loop.__name__ = coroutine_function.__name__
    return use(run_loop)


@use_in_task
async def tasks(table):
    await asyncio.gather(*(table.aio.run("k", load) for _ in range(3)))


@use_in_task
async def tasks_that_fail(table):
    async def fail_with_a_follower():
        await until_a_task_waits(table)
        fail()

    await until_failed(*(table.aio.run("k", fail_with_a_follower) for _ in range(2)))


@use_in_task
async def task_that_times_out(table):
    with await table.aio.begin("k"):
        await until_failed(table.aio.run("k", load, timeout=0.001), table.aio.begin("k", timeout=0.001))


@use_in_task
async def rejected_task(table):
    await table.aio.run("k", load, fingerprint=1)
    await until_failed(table.aio.run("k", load, fingerprint=2))


@use_in_task
async def cancelled_tasks(table):
    callers = [asyncio.ensure_future(table.aio.run("k", asyncio.Event().wait)) for _ in range(2)]
    await until_a_task_waits(table)
    for caller in callers:
        caller.cancel()
    await asyncio.wait(callers)


@use_in_task
async def task_with_a_refresh(table):
    for _ in range(2):
        await table.aio.run("k", load, renew_before=TTL, background=True)
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


@use_in_task
async def async_batch(table):
    async def load_all(keys):
        return keys

    await table.aio.run_many(["a", "b"], load_all)
    await until_failed(table.aio.run_many(["c"], fail_in_task))


@use_in_task
async def async_lock(table):
    async with table.aio.one_at_a_time("k"):
        pass
    await until_failed(table.aio.one_at_a_time("k")(fail_in_task)())


@use_in_task
async def decorated_coroutine_function(table):
    render = dedupe(table, scope="pages")(load)
    await asyncio.gather(render(1), render(1))
    await render.renew(1)
    await render.forget(1)
    await until_failed(dedupe(table, scope="failures")(fail_in_task)(1))


def references_to(table):
    """Returns weak references to the table and to its native table, which owns the store's connections."""
    return [weakref.ref(table), weakref.ref(table._core)]


def assert_freed(references):
    """The package's own threads may still be returning from their last call."""
    until(lambda: [reference() for reference in references] == [None] * len(references), "the end of the table")


@pytest.mark.parametrize("use_table", USES, ids=lambda use_table: use_table.__name__)
def test_closed_table_is_freed(url, use_table):
    with Table(url, completed_ttl=TTL) as table:
        references = references_to(table)
        remains = use_table(table)
    del table, remains
    assert_freed(references)


def test_table_is_freed_at_once_with_a_response_that_outlives_it():
    with Table(completed_ttl=TTL) as table:
        references = references_to(table)
        table.begin("k").complete(b"page")
        response = table.begin("k")
    del table
    assert response.data == b"page"
    del response
    assert [reference() for reference in references] == [None, None]


def test_closed_table_is_freed_while_its_event_loop_runs(url):
    async def main():
        with Table(url) as table:
            references = references_to(table)
            await asyncio.gather(*(table.aio.run("k", load) for _ in range(3)))
        del table
        await asyncio.to_thread(assert_freed, references)

    asyncio.run(main())
