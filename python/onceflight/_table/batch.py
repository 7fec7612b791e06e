"""The native batch of ``run_many``, and the runs whose ``Begin`` and ``Settle`` steps it executes."""

from __future__ import annotations

import ctypes
import threading
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, cast

from .._common.green_threads import must_yield, on_system_thread
from .._native import (
    E_TIMEOUT,
    LEAD,
    Handle,
    Request,
    Slice,
    StoreCalls,
    check,
    detail,
    failure,
    lib,
    quick,
)
from .._objects import Outcome
from .._values.callee import is_time_limit
from ..errors import OnceflightError
from ..outcome import Grant
from .protocol import Begin, NotCalled, Reply, Steps
from .waits import Follower

_calls: Any = StoreCalls()


class Run:
    """The ``run`` of one key."""

    __slots__ = ("error", "grant", "index", "key", "reply", "step", "todo")

    def __init__(self, key: object, todo: Steps, reply: Reply) -> None:
        self.key, self.todo, self.reply = key, todo, reply
        self.step: Any = None
        """The pending step, or None once the run has finished."""
        self.error: Exception | None = None
        self.index: int | None = None
        """The index in the native batch, while the batch owns this run's request or lead."""
        self.grant: Grant | None = None

    def advance(self, reply: Any = None) -> None:
        self.reply[0] = reply
        try:
            self.step = None
            self.step = next(self.todo, None)
            if self.step is None and type(self.reply[0]) is Outcome:
                self.reply[0] = self.reply[0].take()
        except Exception as error:
            if is_time_limit(error):
                raise
            self.error = error

    def cancel(self) -> None:
        """Ends a run that is waiting for a call of the function which will not happen."""
        self.step = None
        with suppress(NotCalled):
            self.todo.throw(NotCalled)


class _Settlement:
    """The ``Settle`` steps of one native call. They have the same TTL, and either all or none of them abandon."""

    def __init__(self, runs: list[Run]) -> None:
        count = len(runs)
        self.indices = (ctypes.c_size_t * count)(*(cast(int, run.index) for run in runs))
        statuses = (ctypes.c_int32 * count)(*(run.step.status for run in runs))
        results = (Slice * count)(*(Slice(run.step.data, len(run.step.data)) for run in runs))
        self._arguments = self.indices, statuses, results, count
        self._abandons: bool = runs[0].step.abandons
        self._ttl_ms: int = runs[0].step.ttl_ms

    def send(self, batch: object) -> int:
        """Returns the first error code, or 0."""
        if self._abandons:
            return int(_calls.batch_abandon_with(batch, *self._arguments))
        return int(_calls.batch_complete_for(batch, *self._arguments, self._ttl_ms))


class Batch(Handle):
    """A native batch. Its methods take a lock, because a cancelled task may close the batch while a thread uses it."""

    def __init__(self, runs: list[Run]) -> None:
        self.runs = runs
        self.lock = threading.Lock()
        self.indices = (ctypes.c_size_t * len(runs))()
        self.unstarted = ctypes.c_size_t()
        """The number of entries at the start of ``indices`` whose leads have not been passed to the function yet."""
        self.unsaved: list[_Settlement] = []
        self._since = monotonic()
        self._has_timed_out = False
        self.core = runs[0].step.grant.core
        requests = (Request * len(runs))(*(run.step.request for run in runs))
        self.code: int = quick.batch_new(self.core.pointer, requests, len(runs), self._adopt())

    def _free(self, pointer: int) -> None:
        lib.batch_free(pointer)
        self.core.release_objects()  # The batch has held the responses of the keys that it followed.

    def next(self, timeout_ms: int) -> int:
        call = _calls.batch_next
        if timeout_ms and must_yield():  # The leader may be another greenlet of this thread.
            call = partial(on_system_thread, lib.batch_next, detail)
        with self.lock:
            return check(call(self._pointer, timeout_ms, self.indices, ctypes.byref(self.unstarted)))

    def deliver(self, index: int) -> None:
        """Passes the outcome of a ``Begin`` step to its run."""
        run = self.runs[index]
        grant = run.grant = run.step.grant
        grant.event.outcome = quick.batch_outcome(self._pointer, index, grant.lead_out, grant.response_out)
        run.index = index if grant.event.outcome == LEAD else None
        self._count_wait(run.step, grant.event.outcome)
        run.advance(grant)

    def release(self, index: int) -> None:
        """Detaches a run from the finished batch, and delivers its outcome if it has none yet."""
        run = self.runs[index]
        if run.index is not None and type(run.step) is Begin:
            self.deliver(index)
        run.index = None

    def _count_wait(self, begin: Begin, code: int) -> None:
        """Like ``Wait.end``. Only the first key that times out counts, because one hung call of the function may lead
        thousands of keys, and each would be logged.
        """
        if code != E_TIMEOUT:
            self.core.long_waits.remote_leads.note_outcome(begin.name)
        elif begin.request.timeout_ms and not self._has_timed_out:
            self._has_timed_out = True
            follower = Follower(self.core, begin.name, self._since, begin.request.ttl_ms)
            follower.give_up(self.core.leading.get(begin.name))

    def stage(self, runs: list[Run]) -> None:
        """Stages the results of these runs, so that they are saved even if the caller is interrupted or cancelled."""
        groups: dict[tuple[bool, int], list[Run]] = {}
        for run in runs:
            groups.setdefault((run.step.abandons, run.step.ttl_ms), []).append(run)
        self.unsaved = [_Settlement(group) for group in groups.values()]

    def save(self) -> dict[int, OnceflightError]:
        """Saves the staged results, and returns the errors by index."""
        with self.lock:
            failed = []
            while self.unsaved:  # After an interruption, `end` sends the rest.
                settlement = self.unsaved.pop(0)
                if settlement.send(self._pointer):
                    failed.append(settlement)
            codes = ((index, self._outcome(index)[0]) for settlement in failed for index in settlement.indices)
            return {index: failure(code) for index, code in codes if code}

    def _outcome(self, index: int) -> tuple[int, int]:
        lead, response = ctypes.c_uint64(), ctypes.c_void_p()
        code = quick.batch_outcome(self._pointer, index, ctypes.byref(lead), ctypes.byref(response))
        quick.response_free(response)
        return code, lead.value

    def end(self) -> None:
        """Abandons the leads that were passed to the function, and cancels the others."""
        self.save()
        with self.lock:
            for index in self.indices[: self.unstarted.value]:
                if (lead := self._outcome(index)[1]) and self.core.calls.cancel(self.core.pointer, lead):
                    break  # The store may be unavailable, so each further cancellation could time out.
            cell = self.__dict__.pop("_cell", None)
            if cell is not None:
                _calls.batch_free(cell.value)
        self.core.release_objects()
