"""``run_many``: a ``run`` for each key, whose steps are taken together.

Each key has the generator of ``run.steps``, so it gets what ``run`` would. Their ``Begin`` steps make one batch of the
library, their ``CALL`` steps one call of the function, and their ``Settle`` steps one completion. ``_Runs.drive`` does
that for threads and tasks alike (see ``_common.loops``).
"""

from __future__ import annotations

import asyncio
import ctypes
import inspect
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, ValuesView
from contextlib import closing
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from .._common.checks import Duration
from .._common.loops import run_blocking
from .._native import (
    BACK_OFF,
    DEFAULT,
    LEAD,
    PENDING,
    Handle,
    Queue,
    Request,
    Slice,
    StoreCalls,
    check,
    failure,
    lib,
    quick,
)
from .._objects import Outcome
from .._values.callee import check_async_function, check_function, is_time_limit
from ..errors import OnceflightError, StoreFailed
from ..outcome import Grant
from .aside import aside
from .base import Base
from .run import CALL, Begin, Raised, Reply, Settle, Steps, steps
from .waits import Wait

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from .._records import Serializer
    from ..table import Table

K = TypeVar("K")
T = TypeVar("T")

MAIN_MS = 50  # the longest a Ctrl-C waits for the main thread to come back from C
OTHER_MS = 1000  # until other threads look whether their wait can end

_calls: Any = StoreCalls()


class Many(Base):
    @overload
    def run_many(
        self,
        keys: Iterable[K],
        fn: Callable[[list[K]], Mapping[K, T]],
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        lease: Duration | None = None,
        fingerprints: Iterable[object] | None = None,
        serializer: Serializer | None = None,
        copy: bool = False,
        return_exceptions: bool = False,
    ) -> list[T]: ...
    @overload
    def run_many(
        self,
        keys: Iterable[K],
        fn: Callable[[list[K]], Iterable[T] | Mapping[K, T]],
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        lease: Duration | None = None,
        fingerprints: Iterable[object] | None = None,
        serializer: Serializer | None = None,
        copy: bool = False,
        return_exceptions: bool = False,
    ) -> list[T]: ...
    def run_many(
        self,
        keys: Iterable[K],
        fn: Callable[[list[K]], Iterable[T] | Mapping[K, T]],
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        lease: Duration | None = None,
        fingerprints: Iterable[object] | None = None,
        serializer: Serializer | None = None,
        copy: bool = False,
        return_exceptions: bool = False,
    ) -> list[T]:
        """``run`` for many keys. It calls fn with a list of the keys that nobody else has a result for or is working
        on. Then it waits for the others. It returns all results in the order of ``keys``.

        fn returns one result for each key that it gets, in their order or as a dict. It gets no key twice. It is called
        again with keys whose leaders have given up. If it raises, that is the outcome of all its keys, and is raised
        here. So is a ValueError for a wrong number of results. With ``at_most_once``, even NothingHappened blocks the
        keys if fn got more than one, because it may have finished some of them.

        If ``run`` would raise for a key, such as Mismatch or Unknown, the other keys are still done. Then the first of
        these exceptions is raised; with ``return_exceptions``, each stands in the list.
        """
        check_function(cast(Any, fn))
        with closing(_Runs(self, keys, fingerprints, (timeout, ttl, lease), fn, serializer, copy, False)) as runs:
            run_blocking(runs.drive())
            return runs.results(return_exceptions)


class AsyncMany:
    _table: Table

    @overload
    async def run_many(
        self,
        keys: Iterable[K],
        fn: Callable[[list[K]], Awaitable[Mapping[K, T]]],
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        lease: Duration | None = None,
        fingerprints: Iterable[object] | None = None,
        serializer: Serializer | None = None,
        copy: bool = False,
        return_exceptions: bool = False,
    ) -> list[T]: ...
    @overload
    async def run_many(
        self,
        keys: Iterable[K],
        fn: Callable[[list[K]], Awaitable[Iterable[T] | Mapping[K, T]]],
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        lease: Duration | None = None,
        fingerprints: Iterable[object] | None = None,
        serializer: Serializer | None = None,
        copy: bool = False,
        return_exceptions: bool = False,
    ) -> list[T]: ...
    async def run_many(
        self,
        keys: Iterable[K],
        fn: Callable[[list[K]], Awaitable[Iterable[T] | Mapping[K, T]]],
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        lease: Duration | None = None,
        fingerprints: Iterable[object] | None = None,
        serializer: Serializer | None = None,
        copy: bool = False,
        return_exceptions: bool = False,
    ) -> list[T]:
        """``Table.run_many``, awaited. Another thread waits for the store and for other callers."""
        check_async_function(cast(Any, fn))
        table = self._table
        if not table._is_open():  # the store may be slow
            await aside(table._open)
        with closing(_Runs(table, keys, fingerprints, (timeout, ttl, lease), fn, serializer, copy, True)) as runs:
            await runs.drive()
            return runs.results(return_exceptions)


def _one_each(keys: list[Any], made: Any) -> list[Any]:
    if isinstance(made, Mapping):
        for key in keys:
            if key not in made:
                raise ValueError(f"the function returned no result for the key {key!r}, so none is kept")
        return [made[key] for key in keys]
    if not (isinstance(made, (Iterator, ValuesView)) or _is_sequence(made)):
        raise TypeError(
            f"the function returned a {type(made).__name__}: return a list with one result for each key, or a dict"
        )
    results = list(made)
    if len(results) != len(keys):
        raise ValueError(
            f"the function returned {len(results)} results for {len(keys)} keys, so none is kept: return one for each "
            "key, in their order"
        )
    return results


def _is_sequence(value: Any) -> bool:
    """Includes arrays and query sets, which are not registered as a ``Sequence``, but no text and no labelled data.

    Iterating over a dataframe yields its columns, and the order of a series need not be that of the keys.
    """
    kind = type(value)
    is_labelled = not isinstance(value, (list, tuple)) and (hasattr(kind, "keys") or hasattr(kind, "columns"))
    is_text = isinstance(value, (str, bytes, bytearray))
    return hasattr(kind, "__len__") and hasattr(kind, "__getitem__") and not is_labelled and not is_text


class _Run:
    """The ``run`` of one key."""

    __slots__ = ("error", "grant", "key", "place", "reply", "step", "todo")

    def __init__(self, key: object, todo: Steps, reply: Reply) -> None:
        self.key, self.todo, self.reply = key, todo, reply
        self.step: Any = None
        """What it waits for. None: it is over."""
        self.error: Exception | None = None
        self.place: int | None = None
        """In the batch, while that has its request or its lead."""
        self.grant: Grant | None = None

    def go(self, reply: Any) -> None:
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


class _Batch(Handle):
    """The library's. A task that is cancelled closes it while another thread may be in a call, so calls take a lock."""

    _free = lib.batch_free

    def __init__(self, runs: list[_Run]) -> None:
        self.runs = runs
        self.lock = threading.Lock()
        self.places = (ctypes.c_size_t * len(runs))()
        self.unstarted = ctypes.c_size_t()
        """How many of the places have leads for which the function hasn't been called."""
        self.unsaved: tuple[Any, ...] | None = None
        self.core = runs[0].step.grant.core
        requests = (Request * len(runs))(*(run.step.request for run in runs))
        self.code: int = quick.batch_new(self.core.pointer, requests, len(runs), self._adopt())

    def next(self, timeout_ms: int) -> int:
        with self.lock:
            return check(_calls.batch_next(self._pointer, timeout_ms, self.places, ctypes.byref(self.unstarted)))

    def hand_over(self, place: int) -> None:
        """Answers the ``Begin`` of a run."""
        run = self.runs[place]
        grant = run.grant = run.step.grant
        grant.event.outcome = quick.batch_outcome(self._pointer, place, grant.lead_out, grant.response_out)
        run.place = place if grant.event.outcome == LEAD else None
        run.go(grant)

    def note(self, runs: list[_Run]) -> None:
        """Takes the results of some runs. They are saved even if the caller is interrupted or cancelled from now on."""
        count = len(runs)
        places = (ctypes.c_size_t * count)(*(cast(int, run.place) for run in runs))
        statuses = (ctypes.c_int32 * count)(*(run.step.status for run in runs))
        results = (Slice * count)(*(Slice(run.step.data, len(run.step.data)) for run in runs))
        self.unsaved = places, statuses, results, count

    def save(self) -> list[OnceflightError | None]:
        """Returns the error for each result that was noted."""
        with self.lock:
            unsaved, self.unsaved = self.unsaved, None
            if unsaved is None:
                return []
            if not _calls.batch_complete(self._pointer, *unsaved):
                return [None for _ in unsaved[0]]
            codes = (self._outcome(place)[0] for place in unsaved[0])
            return [failure(code) if code else None for code in codes]

    def _outcome(self, place: int) -> tuple[int, int]:
        lead, response = ctypes.c_uint64(), ctypes.c_void_p()
        code = quick.batch_outcome(self._pointer, place, ctypes.byref(lead), ctypes.byref(response))
        quick.response_free(response)
        return code, lead.value

    def end(self) -> None:
        """Abandons the leads that the function has got, and gives the others back."""
        self.save()
        with self.lock:
            for place in self.places[: self.unstarted.value]:
                if (lead := self._outcome(place)[1]) and self.core.calls.cancel(self.core.pointer, lead):
                    break  # the store may be away
            cell = self.__dict__.pop("_cell", None)
            if cell is not None:
                _calls.batch_free(cell.value)


class _Runs:
    def __init__(
        self,
        table: Base,
        keys: Iterable[object],
        fingerprints: Iterable[object] | None,
        terms: tuple[Duration | None, Duration | None, Duration | None],
        fn: Any,
        serializer: Serializer | None,
        copies: bool,
        is_async: bool,
    ) -> None:
        if isinstance(keys, (str, bytes)):
            raise TypeError(f"run_many takes a list of keys: pass [{keys!r}], or call run")
        keys = list(keys)
        prints = [None] * len(keys) if fingerprints is None else list(fingerprints)
        if len(prints) != len(keys):
            raise ValueError(f"there are {len(prints)} fingerprints for {len(keys)} keys: pass one for each key")
        self._table, self._fn, self._copies, self._is_async = cast("Table", table), fn, copies, is_async
        self._task = asyncio.current_task() if is_async else None  # None too if a callback drives the coroutine
        self._batch: _Batch | None = None
        self._failed: Raised | None = None
        self._asked: list[_Run] = []
        distinct: dict[tuple[bytes, bytes | None], _Run] = {}
        for key, fingerprint in zip(keys, prints):
            name = table._name(key)
            flight = name, None if fingerprint is None else table._name(fingerprint)
            if flight not in distinct:
                request, reply = table._ask_for(name, *terms, fingerprint, BACK_OFF), [None]
                table._staleness.put(request)
                renews = any(table._staleness)  # so its result takes the place of a stale one
                todo = steps(table, name, fn, request, serializer, copies, reply, self._task, renews=renews)
                distinct[flight] = _Run(key, todo, reply)
            self._asked.append(distinct[flight])
        self._runs = list(distinct.values())

    async def drive(self) -> None:
        for run in self._runs:
            run.go(None)
        while self._failed is None and (runs := [run for run in self._runs if run.step is not None]):
            begins = [run for run in runs if type(run.step) is Begin]
            if begins and self._batch is None:
                self._begin(begins)
            if self._batch is not None:
                await self._next(self._batch, waits=not any(run.step is CALL for run in runs))
            if called := [run for run in runs if run.step is CALL]:
                await self._work(called)
            for run in runs:  # without a lead, since these steps may wait
                if self._failed is None and run.step not in (None, CALL) and type(run.step) is not Begin:
                    if any(other.step is CALL for other in runs):
                        break
                    run.go(await self._blocking(self._table._do, run.step))

    async def _blocking(self, call: Callable[..., Any], *arguments: Any) -> Any:
        """A task leaves such a call to another thread."""
        return await aside(call, *arguments) if self._is_async else call(*arguments)

    def _begin(self, runs: list[_Run]) -> None:
        self._batch = batch = _Batch(runs)
        for place, run in enumerate(runs):
            run.place = place
        if batch.code:
            self._batch = None
            for run in runs:
                run.place, run.step.grant.event.outcome = None, batch.code
                run.go(run.step.grant)

    async def _next(self, batch: _Batch, waits: bool) -> None:
        code = await self._blocking(batch.next, 0)
        is_main = not self._is_async and threading.current_thread() is threading.main_thread()
        while code == PENDING and waits:
            place = batch.places[0]
            begin = batch.runs[place].step
            with Wait(batch.core, begin.name, begin.request.timeout_ms, self._task) as wait:
                while (code := await self._blocking(batch.next, MAIN_MS if is_main else OTHER_MS)) == PENDING:
                    if batch.places[0] != place:
                        break
                    wait.look()
        if code == LEAD:
            for place in batch.places[: batch.unstarted.value]:
                batch.hand_over(place)
        elif code != PENDING:
            for place, run in enumerate(batch.runs):
                if run.place is not None and type(run.step) is Begin:
                    batch.hand_over(place)
                run.place = None
            self._batch = None
            batch.close()

    async def _work(self, runs: list[_Run]) -> None:
        batch = self._batch
        if batch is not None:
            batch.unstarted.value = 0
        keys = [run.key for run in runs]
        try:
            made = self._fn(list(keys))
            made = _one_each(keys, await made if self._is_async and inspect.isawaitable(made) else made)
        except Exception as error:
            if is_time_limit(error):  # that is this caller's own, and the next one goes on
                raise
            self._failed = Raised(error, is_of_batch=len(runs) > 1)
            made = [self._failed] * len(runs)
        for run, value in zip(runs, made):
            run.go(value)
        together = [run for run in runs if run.place is not None and _is_plain(run.step)]
        refusals = []
        if batch is not None and together:
            batch.note(together)
            refusals = await self._blocking(batch.save)
        outage = next((refusal for refusal in refusals if isinstance(refusal, StoreFailed)), None)
        for run, refusal in zip(together, refusals):
            if isinstance(refusal, StoreFailed):
                run.step.grant.let_go_later()
            run.go(refusal)
        for run in runs:
            while type(run.step) is Settle:
                if outage is not None:  # each would wait as long for nothing
                    _settle_later(run.step)
                    run.go(outage)
                    continue
                refusal = await self._blocking(self._table._do, run.step)
                outage = refusal if isinstance(refusal, StoreFailed) else None
                run.go(refusal)

    def results(self, return_exceptions: bool) -> list[Any]:
        if self._failed is not None:
            raise self._failed.error
        results, seen = [], set()
        for run in self._asked:
            if run.error is not None and not return_exceptions:
                raise run.error
            result = run.reply[0] if run.error is None else run.error
            if self._copies and run in seen and run.error is None:
                result = Outcome.of(0, result, True).take()
            seen.add(run)
            results.append(result)
        return results

    def close(self) -> None:
        """Ends the runs that aren't over."""
        batch, self._batch, self._failed = self._batch, None, None
        try:
            if batch is not None:
                for run in batch.runs:  # the batch ends their leads, in the time that one has
                    if run.place is not None and run.grant is not None and (run.step is CALL or _is_plain(run.step)):
                        run.grant.settled()
                    elif type(run.step) is Settle:
                        _settle_later(run.step)
                if self._is_async:
                    aside(batch.end)
                else:
                    batch.end()
        finally:
            for run in self._runs:
                run.todo.close()
                run.error = None  # its trace holds the run
                run.reply.clear()


def _is_plain(step: Any) -> bool:
    return type(step) is Settle and step.data is not None and not step.abandons and step.ttl_ms == DEFAULT


def _settle_later(step: Settle) -> None:
    """Has a thread of the library tell the store."""
    core, lead = step.grant.core, step.grant.event.lead
    if step.data is not None and not step.abandons:
        with Queue(watched=False) as queue:  # which nobody reads
            data = step.data
            quick.complete_async(core.pointer, lead, step.status, data, len(data), step.ttl_ms, queue._pointer, 0)
    step.grant.let_go_later()
