"""The events of a table, for one event loop."""

from __future__ import annotations

import asyncio
import itertools
from ctypes import byref
from typing import Dict, Optional

from .. import _native
from .._native import PENDING, Core, Queue, failure, quick
from ..errors import OnceflightError, WouldDeadlock
from ..outcome import ASKED, Grant
from .aside import aside
from .run import Settle
from .waits import Wait


class Pump:
    """One queue for a table and a loop. Its descriptor is watched only while somebody waits, so that
    neither an idle table nor a closed one leaves anything in the loop."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._queue = Queue()
        self._tags = itertools.count(1)
        self._waits: Dict[int, asyncio.Future[Grant]] = {}

    async def begin(self, request: _native.Request, grant: Grant, name: bytes) -> Grant:
        """Returns a grant whose event has the outcome."""
        with Wait(self._core, name, request.timeout_ms, asyncio.current_task()) as wait:
            tag = next(self._tags)
            grant.event.outcome = quick.begin_async(
                self._core.pointer, byref(request), self._queue._pointer, tag, grant.lead_out, grant.response_out
            )
            if grant.event.outcome != PENDING:
                return grant
            told = await self._wait(tag, wait)
            grant.spare()
            return told

    async def settle(self, step: Settle) -> Optional[OnceflightError]:
        """Tells the store, and returns its error. The work is done, so a cancelled task waits for that, too."""
        told = asyncio.ensure_future(self._tell(step))
        cancelled: Optional[asyncio.CancelledError] = None
        while not told.done():
            try:
                await asyncio.wait([told])
            except asyncio.CancelledError as error:
                cancelled = error
        refused = told.result()
        if cancelled is not None:
            if refused is None:
                step.grant.settled()
            raise cancelled
        return refused

    async def _tell(self, step: Settle) -> Optional[OnceflightError]:
        grant, status, data, ttl_ms, abandons = step
        tag, at, number = next(self._tags), grant.core.pointer, grant.event.lead
        if data is None:
            code = quick.complete_unkept_async(at, number, status, self._queue._pointer, tag)
        elif abandons:
            code = await aside(_native.lib.abandon_with, at, number, status, data, len(data))
        else:
            code = quick.complete_async(at, number, status, data, len(data), ttl_ms, self._queue._pointer, tag)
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
        looks = Looks(wait, future) if wait is not None else None
        try:
            told: Grant = await future
            return told
        except BaseException:
            if future.done() and not future.cancelled() and not future.exception():
                future.result().let_go()  # cancelled after the event was read: pass a lead on at once
            raise
        finally:
            if looks is not None:
                looks.timer.cancel()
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
                grant.let_go()  # its task was cancelled in this turn of the loop
            elif grant.event.outcome < 0:
                future.set_exception(failure(grant.event.outcome))
                grant.spare()
            else:
                future.set_result(grant)


class Looks:
    """Looks from time to time whether a wait can end."""

    def __init__(self, wait: Wait, future: asyncio.Future[Grant]) -> None:
        self._wait, self._future = wait, future
        self.timer = future.get_loop().call_later(wait.pause, self._look)

    def _look(self) -> None:
        try:
            pause = self._wait.look()
        except WouldDeadlock as error:
            if not self._future.done():
                self._future.set_exception(error)
        else:
            self.timer = self._future.get_loop().call_later(pause, self._look)
