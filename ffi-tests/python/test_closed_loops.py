"""An event loop that is closed with unfinished tasks must not keep their keys, as after a failed `gather`."""

import asyncio
import threading
import weakref
from contextlib import suppress

import pytest
from loop_jobs import job_fixture, run  # noqa: F401

from onceflight import Cancelled, Lead, Table, Timeout, Unknown, dedupe
from onceflight._table import many, waits

from support import PATIENCE, Thread, until, until_waiting

KEY = "report"
FOLLOWERS = 3

pytestmark = pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")


@pytest.fixture(params=["memory", "sqlite"])
def url(request, tmp_path):
    return "memory:" if request.param == "memory" else f"sqlite:{tmp_path / 'store.db'}"


@pytest.fixture
def table(url):
    with Table(url, completed_ttl=0) as table:
        yield table


async def by_run(table, work):
    return await table.aio.run(KEY, work)


async def by_batch(table, work, keys=(KEY, "second key")):
    async def load(missing):
        return [await work()] * len(missing)

    return (await table.aio.run_many(keys, load))[0]


async def by_batch_of_one(table, work):
    return await by_batch(table, work, [KEY])


async def by_lock(table, work):
    async with table.aio.one_at_a_time(KEY):
        return await work()


async def yield_result(work):
    yield await work()


async def by_generator(table, work):
    generate = dedupe(table, key=lambda _: KEY, ttl=0)(yield_result)
    return [item async for item in generate(work)][0]


async def finish():
    return "done"


@pytest.mark.parametrize("call", [by_run, by_batch, by_batch_of_one, by_lock, by_generator])
def test_the_next_job_takes_over_and_the_old_tasks_are_freed(job, table, call):
    for _ in range(1 + FOLLOWERS):
        job.start(call(table, job.hang))
    job.loop.close()
    assert run(call(table, finish)) == "done"
    tasks = weakref.WeakSet(job.tasks)
    until(lambda: job.collect() or not tasks, "the collection of the tasks")


@pytest.mark.parametrize("call", [by_run, by_batch])
def test_a_thread_takes_over(job, table, call):
    job.strand(call(table, job.hang))
    assert table.run(KEY, lambda: "done", timeout=PATIENCE) == "done"


def test_a_thread_that_already_waits_takes_over(job, table):
    job.start(by_run(table, job.hang))
    follower = Thread(lambda: table.run(KEY, lambda: "done", timeout=PATIENCE))
    until_waiting(table, 1)
    job.loop.close()
    assert follower.result() == "done"


def test_a_caller_that_does_not_wait_takes_over(job):
    table = Table()
    job.strand(by_lock(table, lambda: by_run(table, job.hang)))
    with table.one_at_a_time(KEY, timeout=0):
        assert table.run(KEY, lambda: "done", timeout=0) == "done"
    assert table.stats().timeouts == 0


@pytest.mark.parametrize("call", [by_run, by_batch, by_batch_of_one])
def test_at_most_once_blocks_the_key(job, url, call):
    with Table(url, completed_ttl=60, at_most_once=True) as table:
        job.strand(call(table, job.hang))
        with pytest.raises(Unknown):
            run(call(table, finish))


def test_a_loop_that_has_only_stopped_keeps_its_key(job, table):
    result = job.loop.create_future()
    job.start(table.aio.run(KEY, lambda: result), lambda: table._core.leading)
    with pytest.raises(Timeout):
        run(table.aio.run(KEY, finish, timeout=0.05))
    result.set_result("first")
    assert job.loop.run_until_complete(job.tasks[0]) == "first"


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
@pytest.mark.parametrize("call", [by_run, by_batch])
def test_the_store_is_told_only_when_the_next_job_uses_the_table(job, url, table, call):
    job.strand(table.aio.run("other", job.hang))
    job.collect()
    with Table(url) as other_process:
        with pytest.raises(Timeout):
            other_process.run("other", pytest.fail, timeout=0.05)
        run(call(table, finish))
        assert other_process.run("other", lambda: "done", timeout=PATIENCE) == "done"


def test_a_lead_that_a_follower_has_received_but_not_used_is_cancelled(job):
    table = Table(completed_ttl=60, at_most_once=True)
    leader = table.begin(KEY)
    job.start(by_run(table, job.hang), lambda: table.stats().waiting)
    leader.cancel()
    table._pumps[job.loop]._drain()
    job.loop.close()
    assert table.run(KEY, lambda: "done", timeout=PATIENCE) == "done"


def test_callers_that_give_up_before_their_first_check_release_such_a_lead(job, monkeypatch):
    monkeypatch.setattr(waits, "CHECK_INTERVAL", PATIENCE)
    table = Table()
    leader = table.begin(KEY)
    job.start(by_run(table, job.hang), lambda: table.stats().waiting)
    leader.cancel()
    table._pumps[job.loop]._drain()
    job.loop.close()
    with suppress(Timeout):
        table.begin(KEY, timeout=0.001)
    assert isinstance(table.begin(KEY, timeout=0), Lead)


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_a_lead_that_a_batch_has_claimed_but_not_used_is_cancelled(job, url):
    with Table(url, at_most_once=True) as table:
        leader = table.begin(KEY)
        table.run("second key", int)
        job.strand(by_batch(table, job.hang), lambda: job.tasks[0] in waits._waits)
        leader.cancel()
        assert table.run(KEY, lambda: "done", timeout=PATIENCE) == "done"


def test_the_leads_of_a_large_batch_are_cancelled_if_its_work_has_not_started(job, url):
    keys = range(many.KEYS_PER_TURN + 1)
    with Table(url, completed_ttl=60, at_most_once=True) as table:
        job.strand(table.aio.run_many(keys, job.hang), lambda: table._core.leading)
        assert not job.has_started
        assert run(table.aio.run_many(keys, list)) == list(keys)


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_a_batch_that_is_about_to_save_its_results_is_not_repeated(job, url, monkeypatch):
    has_results, may_save = threading.Event(), threading.Event()
    save = many.Batch.save

    def save_late(batch):
        has_results.set()
        assert may_save.wait(PATIENCE)
        return save(batch)

    monkeypatch.setattr(many.Batch, "save", save_late)
    with Table(url, completed_ttl=60) as table:
        job.strand(by_batch(table, finish), has_results.is_set)
        try:
            run(table.aio.run("other", finish))
        finally:
            may_save.set()
        assert table.run(KEY, lambda: "repeated", timeout=PATIENCE) == "done"


@pytest.mark.parametrize("call", [by_run, by_batch, by_lock])
def test_collecting_the_old_task_leaves_its_successor_alone(job, table, call):
    async def collect():
        job.collect()
        return "done"

    job.strand(call(table, job.hang))
    assert run(call(table, collect)) == "done"


def test_a_shared_lock_object_releases_the_block_of_the_successor(job):
    table = Table()
    lock = table.aio.one_at_a_time(KEY)

    async def hold():
        async with lock:
            await job.hang()

    async def leave_in_another_task():
        lead = await lock.__aenter__()
        job.collect()
        assert not lead.settled
        await asyncio.create_task(lock.__aexit__(None, None, None))
        assert lead.settled

    job.strand(hold())
    run(leave_in_another_task())


def test_a_reader_with_items_of_the_old_generator_is_told(job):
    @dedupe(Table())
    async def generate():
        yield "first"
        await job.hang()

    async def read(on_item):
        async for _ in generate():
            on_item()

    job.start(read(lambda: None))
    with pytest.raises(Cancelled, match="event loop"):
        run(read(job.loop.close))
