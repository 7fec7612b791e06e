"""Delivers a table's completion events to one event loop."""

from __future__ import annotations

import asyncio
import itertools
from ctypes import byref
from typing import Dict, Optional

from .. import _native
from .._native import PENDING, Core, Queue, failure, quick
from ..errors import OnceflightError, WouldDeadlock
from ..outcome import ASKED, Grant
from .run import Settle
from .to_thread import to_thread
from .waits import Wait


class Pump:
    """The event queue of one table and one loop. The queue's file descriptor is registered with the loop only while a
    task is waiting, so the loop holds no reference to an idle or closed table.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._queue = Queue()
        self._tags = itertools.count(1)
        self._waits: Dict[int, asyncio.Future[Grant]] = {}

    async def begin(self, request: _native.Request, grant: Grant, name: bytes) -> Grant:
        """Calls the native ``begin``, and waits for the leader if there is one.

        The outcome is in ``event.outcome`` of the returned grant, which also owns the lead or the response. After a
        wait, the returned grant is not the one that was passed in.
        """
        with Wait(self._core, name, request.timeout_ms, asyncio.current_task()) as wait:
            tag = next(self._tags)
            grant.event.outcome = quick.begin_async(
                self._core.pointer, byref(request), self._queue._pointer, tag, grant.lead_out, grant.response_out
            )
            if grant.event.outcome != PENDING:
                return grant
            delivered = await self._wait(tag, wait)
            grant.spare()
            return delivered

    async def settle(self, step: Settle) -> Optional[OnceflightError]:
        """Writes a result to the store, and returns the store's error or None. Even a cancelled task waits for the
        write, because the work is already done and its result must not be lost.
        """
        write = asyncio.ensure_future(self._write(step))
        cancelled: Optional[asyncio.CancelledError] = None
        while not write.done():
            try:
                await asyncio.wait([write])
            except asyncio.CancelledError as error:
                cancelled = error
        store_error = write.result()
        if cancelled is not None:
            if store_error is None:
                step.grant.settled()
            raise cancelled
        return store_error

    async def _write(self, step: Settle) -> Optional[OnceflightError]:
        grant, status, data, ttl_ms, abandons = step
        tag, pointer, lead_id = next(self._tags), grant.core.pointer, grant.event.lead
        if data is None:
            code = quick.complete_unkept_async(pointer, lead_id, status, self._queue._pointer, tag)
        elif abandons:
            code = await to_thread(_native.lib.abandon_with, pointer, lead_id, status, data, len(data))
        else:
            code = quick.complete_async(pointer, lead_id, status, data, len(data), ttl_ms, self._queue._pointer, tag)
        if code != PENDING:
            return failure(code) if code else None
        try:
            (await self._wait(tag)).spare()
        except OnceflightError as error:
            return error
        return None

    async def _wait(self, tag: int, wait: Optional[Wait] = None) -> Grant:
        loop = asyncio.get_running_loop()
        if not self._waits:
            loop.add_reader(self._queue.fd, self._drain)
        future = self._waits[tag] = loop.create_future()
        periodic = _PeriodicCheck(wait, future) if wait is not None else None
        try:
            delivered: Grant = await future
            return delivered
        except BaseException:
            if future.done() and not future.cancelled() and not future.exception():
                # The task was cancelled after its event had arrived. If the event has made it the leader, this cancels
                # the lead, so that the next follower can lead.
                future.result().let_go()
            raise
        finally:
            if periodic is not None:
                periodic.timer.cancel()
            if self._waits.pop(tag, None) is not None:
                self._queue.leave(tag)
            if not self._waits and not loop.is_closed():
                loop.remove_reader(self._queue.fd)
            del future

    def _drain(self) -> None:
        while True:
            try:
                grant = self._core.spares.pop()
            except IndexError:
                grant = Grant(self._core)
            grant.state = ASKED
            if not self._queue.next(grant.event, 0):
                grant.spare()
                return
            future = self._waits.pop(grant.event.tag, None)
            if future is None or future.done():
                grant.let_go()  # The task that waited for this event was cancelled in this iteration of the loop.
            elif grant.event.outcome < 0:
                future.set_exception(failure(grant.event.outcome))
                grant.spare()
            else:
                future.set_result(grant)


class _PeriodicCheck:
    """Periodically checks a wait for a deadlock."""

    def __init__(self, wait: Wait, future: asyncio.Future[Grant]) -> None:
        self._wait, self._future = wait, future
        self.timer = future.get_loop().call_later(wait.pause, self._check)

    def _check(self) -> None:
        try:
            delay = self._wait.check()
        except WouldDeadlock as error:
            if not self._future.done():
                self._future.set_exception(error)
        else:
            self.timer = self._future.get_loop().call_later(delay, self._check)
