"""Tests the event queue that the tables of one event loop share."""

import asyncio
import gc
import itertools
import os
import sys
import weakref
from contextlib import contextmanager
from unittest import mock

import pytest

from onceflight import Lead, Table, Timeout
from onceflight._native import Queue
from onceflight._table.event_pump import Pump

from support import PATIENCE, in_child

TENANTS = 20
PIPE_DESCRIPTORS = 2

unix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs the descriptors of Unix")


# Only the nightly tests install uvloop, because uvicorn then uses it instead of the standard loop.
@pytest.fixture(params=["asyncio", pytest.param("uvloop", marks=pytest.mark.nightly)])
def run(request):
    """Returns a function that runs coroutines on one event loop."""
    loop = pytest.importorskip(request.param).new_event_loop()

    def run(coroutine):
        return loop.run_until_complete(asyncio.wait_for(coroutine, PATIENCE))

    run(asyncio.sleep(0))  # uvloop opens some of its own descriptors when it first runs.
    yield run
    loop.close()


def collect_garbage():
    """Collects twice, because objects that a finalizer has used may survive the first collection."""
    gc.collect()
    gc.collect()


def count_descriptors():
    collect_garbage()
    return len(os.listdir("/dev/fd"))


@contextmanager
def no_free_descriptors():
    import resource

    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


async def start_follower(table):
    waiting = table.stats().waiting
    follower = asyncio.ensure_future(table.aio.begin("key"))
    while table.stats().waiting == waiting and not follower.done():
        await asyncio.sleep(0)
    return follower


async def share_with_begin(table):
    lead = await table.aio.begin("key")
    follower = await start_follower(table)
    lead.complete(b"result")
    assert (await follower).data == b"result"


async def share_with_run(table):
    async def work():
        return object()

    first, second = await asyncio.gather(table.aio.run("key", work), table.aio.run("key", work))
    assert first is second


async def take_lock(table):
    async with table.aio.one_at_a_time("key"):
        pass


@unix_only
@pytest.mark.parametrize("use", [share_with_begin, share_with_run, take_lock])
def test_tables_share_one_pipe_which_closes_with_the_last_of_them(run, use):
    before = count_descriptors()
    tables = []
    for _ in range(TENANTS):
        tables.append(Table())
        run(use(tables[-1]))
    assert count_descriptors() <= before + PIPE_DESCRIPTORS
    tables.clear()
    assert count_descriptors() <= before


@unix_only
def test_followers_are_served_after_the_process_has_run_out_of_descriptors(run):
    async def main():
        table = Table()
        await share_with_run(table)
        with no_free_descriptors():
            await share_with_run(table)
            await share_with_begin(Table())

    run(main())


@unix_only
def test_a_new_queue_may_reuse_the_descriptor_number_of_a_closed_one(run):
    async def main():
        numbers = set()
        while True:
            table = Table()
            await share_with_begin(table)
            pump = weakref.ref(table._pumps[asyncio.get_running_loop()])
            number = pump()._queue.fd
            if number in numbers:
                return
            numbers.add(number)
            del table
            collect_garbage()
            assert pump() is None

    run(main())


def test_each_event_reaches_its_own_table(run):
    async def main():
        tables = [Table() for _ in range(TENANTS)]
        leads = [table.begin("key") for table in tables]
        promoted = [await start_follower(table) for table in tables]
        followers = [await start_follower(table) for table in tables]
        with pytest.raises(Timeout):
            await tables[0].aio.begin("key", timeout=0.001)
        for lead in reversed(leads):
            lead.cancel()
        for number, lead in enumerate(await asyncio.gather(*promoted)):
            lead.complete(b"%d" % number)
        return [int(response.data) for response in await asyncio.gather(*followers)]

    assert run(main()) == list(range(TENANTS))


def test_tags_may_exceed_a_c_int(run):
    async def main():
        table = Table()
        pump = await table.aio._pump()
        pump.tags = itertools.count(2**31 - 1)
        for _ in range(2):
            await share_with_run(table)

    run(main())


def test_a_table_is_freed_while_another_has_a_follower(run):
    async def main():
        idle = Table()
        busy = Table()
        await share_with_begin(idle)
        lead = busy.begin("key")
        follower = await start_follower(busy)
        core = weakref.ref(idle._core)
        idle.close()
        del idle
        collect_garbage()
        assert core() is None
        lead.complete(b"result")
        assert (await follower).data == b"result"

    run(main())


def test_an_interrupt_before_a_wait_is_registered_cancels_the_wait(run):
    async def main():
        table = Table()
        lead = table.begin("key")
        with mock.patch.object(Pump, "_register", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
            await table.aio.begin("key")
        assert table.stats().waiting == 0
        lead.cancel()

    run(main())


def test_an_interrupt_after_an_event_is_read_loses_no_lead(run):
    read = Queue.next

    def interrupted_read(queue, event, _):
        assert read(queue, event, int(PATIENCE * 1000))
        raise KeyboardInterrupt

    async def main():
        table = Table()
        lead = table.begin("key")
        follower = await start_follower(table)
        lead.cancel()
        with mock.patch.object(Queue, "next", interrupted_read), pytest.raises(KeyboardInterrupt):
            table._pumps[asyncio.get_running_loop()]._drain()
        assert isinstance(await follower, Lead)

    run(main())


@pytest.mark.skipif(sys.platform != "linux", reason="a child inherits an epoll instance, but not a kqueue")
@pytest.mark.parametrize("run", ["asyncio"], indirect=True)
def test_a_forked_child_gets_its_own_queue_for_an_inherited_loop(run):
    table = Table()
    run(take_lock(table))
    assert in_child(lambda: run(take_lock(table))) == "None"
