"""The fixture `job`, an event loop that a test closes while it has unfinished tasks."""

import asyncio
import gc

import pytest

from onceflight._table import waits

from support import PATIENCE, until


class Job:
    """An event loop that runs only during `run_until`. It keeps its tasks, so no collection releases their keys."""

    def __init__(self, loop):
        self.loop = loop
        self.tasks = []
        self.has_started = False
        loop.set_exception_handler(lambda *_: None)  # asyncio reports each task that is destroyed unfinished.

    async def hang(self, *_):
        self.has_started = True
        await self.loop.create_future()

    def start(self, coroutine, condition=None):
        self.tasks.append(self.loop.create_task(coroutine))
        self.run_until(condition or (lambda: self.has_started))

    def run_until(self, condition):
        def run_one_iteration():
            self.loop.call_soon(self.loop.stop)
            self.loop.run_forever()
            return condition()

        until(run_one_iteration, "the job's progress")

    def strand(self, coroutine, condition=None):
        self.start(coroutine, condition)
        self.loop.close()

    def collect(self):
        self.tasks.clear()
        if isinstance(self.loop, asyncio.BaseEventLoop) and self.loop.is_closed():
            # If `call_soon_threadsafe` overlaps with `close`, its callback stays queued for as long as the loop exists.
            self.loop._ready.clear()
        gc.collect()


@pytest.fixture(name="job", params=["asyncio", pytest.param("uvloop", marks=pytest.mark.nightly)])
def job_fixture(request, monkeypatch):
    monkeypatch.setattr(waits, "CHECK_INTERVAL", 0.01)
    gc.freeze()  # This makes the collections quick.
    job = Job(pytest.importorskip(request.param).new_event_loop())
    yield job
    job.loop.close()
    job.collect()
    gc.unfreeze()


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, PATIENCE))
