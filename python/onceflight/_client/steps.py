"""What `Coalesce` asks for, step by step, and how a thread or a task carries it out."""

from __future__ import annotations

import time
from functools import partial
from typing import Any, Awaitable, Callable, Generator, NamedTuple, Optional, Union

from .._client_call import Call
from .._native import Request
from .._table.stale import Staleness, log_failure, renew_on_thread
from .._table.streams import Reader
from .._table.trio import begin_in_trio
from ..outcome import Begun
from ..table import Table
from .answers import Flight, Live, Reply
from .apart import is_trio, send_apart, send_apart_async, sending, sleep, spawn
from .streams import read_along

Answer = Union[Reply, Live]


class Begin(NamedTuple):
    key: bytes
    timeout: Optional[float]
    staleness: Staleness


class Send(NamedTuple):
    until: float
    """By ``time.monotonic``. The caller's own time limits count, too."""


class Read(NamedTuple):
    """Reads a response to its end, unless it is longer than that."""

    live: Live
    most: int
    until: float


class Close(NamedTuple):
    live: Live


class Pause(NamedTuple):
    seconds: float


class Apart(NamedTuple):
    """Steps that go on for the flight's followers, though their caller leaves."""

    steps: Steps
    flight: Flight


class Along(NamedTuple):
    """Makes a response of another caller's stream."""

    reader: Reader


class Renew(NamedTuple):
    """Steps that nobody waits for: their caller has a stale response."""

    steps: Steps
    key: bytes


Step = Union[Begin, Send, Read, Close, Pause, Apart, Along, Renew]
Steps = Generator[Step, Any, Answer]


def follow(steps: Steps, table: Table, call: Call, send: Callable[[float], Live]) -> Any:
    def apart(step: Apart) -> Any:
        sending.set(step.flight)
        return follow(step.steps, table, call, send)

    step = _advance(steps)
    while not isinstance(step, (Reply, Live)):
        result: Any = None
        error: Optional[BaseException] = None
        try:
            if isinstance(step, Begin):
                result = table.begin(step.key, _request=_request(table, step))
            elif isinstance(step, Send):
                result = send(step.until)
            elif isinstance(step, Read):
                _read(call, step)
            elif isinstance(step, Close):
                step.live.end()
                step.live.close()
            elif isinstance(step, Along):
                result = read_along(step.reader, call, None, is_async=False)
            elif isinstance(step, Renew):
                renew_on_thread(step.key, partial(follow, step.steps, table, call, send))
            elif isinstance(step, Apart) and call.is_direct:
                result = send_apart(partial(apart, step), step.flight)
            elif isinstance(step, Apart):  # a mock may need this thread, as for its connection to a database
                result = follow(step.steps, table, call, send)
            else:
                time.sleep(step.seconds)
        except BaseException as caught:
            error = caught
        step = _advance(steps, result, error)
    return step


def _read(call: Call, step: Read) -> None:
    live, left = step.live, step.most
    try:
        for chunk in live.chunks:
            live.read.append(live.take(chunk))
            left -= len(chunk)
            if left < 0:
                return
            _check_time(call, step)
    except BaseException as error:
        call.explain(error, live.head.status)
        live.close()
        raise
    live.close()
    live.is_whole = True
    live.end(is_whole=True)


async def follow_async(steps: Steps, table: Table, call: Call, send: Callable[[float], Awaitable[Live]]) -> Any:
    async def apart(step: Apart) -> Any:
        sending.set(step.flight if call.is_direct else None)  # an application may send requests of its own
        return await follow_async(step.steps, table, call, send)

    async def renew(step: Renew) -> None:
        try:
            await follow_async(step.steps, table, call, send)
        except Exception as error:
            log_failure(step.key, error)

    step = _advance(steps)
    while not isinstance(step, (Reply, Live)):
        result: Any = None
        error: Optional[BaseException] = None
        try:
            if isinstance(step, Begin):
                result = await _begin(table, step)
            elif isinstance(step, Send):
                result = await send(step.until)
            elif isinstance(step, Read):
                await _read_async(call, step)
            elif isinstance(step, Close):
                step.live.end()
                await step.live.close()
            elif isinstance(step, Along):
                result = read_along(step.reader, call, None, is_async=True)
            elif isinstance(step, Renew):
                spawn(partial(renew, step))
            elif isinstance(step, Apart):
                result = await send_apart_async(partial(apart, step), step.flight)
            else:
                await sleep(step.seconds)
        except BaseException as caught:
            error = caught
        step = _advance(steps, result, error)
    return step


async def _read_async(call: Call, step: Read) -> None:
    live, left = step.live, step.most
    try:
        async for chunk in live.chunks:
            live.read.append(live.take(chunk))
            left -= len(chunk)
            if left < 0:
                return
            _check_time(call, step)
    except BaseException as error:
        call.explain(error, live.head.status)
        await live.close()
        raise
    await live.close()
    live.is_whole = True
    live.end(is_whole=True)


def _check_time(call: Call, step: Read) -> None:
    flight = step.live.flight
    if not (flight.goes_on(step.until) if flight is not None else time.monotonic() <= step.until):
        raise call.error_of("ReadTimeout", "the time for this request is up")


async def _begin(table: Table, step: Begin) -> Begun:
    if is_trio():
        return await begin_in_trio(table, step.key, step.timeout, step.staleness)
    return await table.aio.begin(step.key, _request=_request(table, step))


def _request(table: Table, step: Begin) -> Request:
    return step.staleness.put(table._ask_for(step.key, step.timeout, None, None, None))


def _advance(steps: Steps, result: Any = None, error: Optional[BaseException] = None) -> Union[Step, Answer]:
    try:
        return steps.send(result) if error is None else steps.throw(error)
    except StopIteration as end:
        answer: Answer = end.value
        return answer
