"""A request that mustn't be sent twice belongs to all callers that wait for it.

So a thread or a task of its own sends it, and its first caller only waits. When that caller is cancelled or its time is
up, it leaves, and the request goes on for the followers. Each of them has its own time limits. The request ends when
the last one has left.

A request that may be repeated needs none of this: it ends with its caller, and a follower sends it again.
"""

from __future__ import annotations

import asyncio
import sys
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import ContextVar, copy_context
from threading import Thread
from typing import TYPE_CHECKING, Any, Awaitable, Callable, Coroutine, List, Optional, Set

if TYPE_CHECKING:
    from .answers import Flight, Live

SLICE = 0.25  # seconds between two checks whether anybody still waits

sending: ContextVar[Optional[Flight]] = ContextVar("onceflight_sending", default=None)
"""The flight that this thread or task sends apart from its caller: see ``sockets``."""


def send_apart(send: Callable[[], Live], flight: Flight) -> Live:
    outcome: Future[Live] = Future()

    def fail(error: BaseException) -> None:
        with suppress(InvalidStateError):  # the caller has left
            outcome.set_exception(error)

    def run() -> None:
        try:
            live = send()
        except BaseException as error:
            return fail(error)
        try:
            outcome.set_result(live)
        except InvalidStateError:
            live.close()

    flight.on_timeout = fail
    try:
        start_thread("onceflight-request", run)
        return outcome.result()
    except BaseException:
        if outcome.cancel():  # by Ctrl-C, or by another signal's handler
            flight.leave()
        elif outcome.exception() is None:
            outcome.result().close()
        raise


async def send_apart_async(send: Callable[[], Awaitable[Live]], flight: Flight) -> Live:
    import anyio  # which httpx needs, too

    came, scope = anyio.Event(), anyio.CancelScope()
    outcomes: List[Any] = []  # the first one counts

    def tell(outcome: Any) -> bool:
        outcomes.append(outcome)
        came.set()
        return len(outcomes) == 1

    async def run() -> None:
        try:
            with scope:
                live = await send()
                if not tell(live):
                    await live.close()
        except anyio.get_cancelled_exc_class():  # its loop ends
            tell(flight.call.error_of("ReadError", "the task that sent this request was cancelled"))
            raise
        except BaseException as error:
            tell(error)

    flight.on_timeout = tell
    spawn(run)
    try:
        await came.wait()
    except BaseException:
        if not tell(None) and not isinstance(outcomes[0], BaseException):
            spawn(outcomes[0].close)
        leave_async(flight, scope)
        raise
    if isinstance(outcomes[0], BaseException):
        leave_async(flight, scope)
        raise outcomes[0]
    live: Live = outcomes[0]
    return live


def leave_async(flight: Flight, scope: Any) -> None:
    """The first caller leaves. Cancels the scope once no follower waits either."""

    async def watch() -> None:
        while flight.leave():
            await sleep(SLICE)
        scope.cancel()

    if flight.leave():
        spawn(watch)
    else:
        scope.cancel()


def start_thread(name: str, run: Callable[[], None]) -> None:
    """With the caller's context. Where no thread can be had, this one does the work."""
    context = copy_context()
    if not sys.is_finalizing():
        with suppress(RuntimeError):
            return Thread(target=context.run, args=[run], name=name, daemon=True).start()
    context.run(run)


def spawn(run: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Starts a task with the caller's context."""
    if is_trio():
        sys.modules["trio"].lowlevel.spawn_system_task(run, context=copy_context())
        return
    task = asyncio.get_running_loop().create_task(run())
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)


_tasks: Set[asyncio.Task[None]] = set()  # the loop alone doesn't keep them


async def sleep(seconds: float) -> None:
    await (sys.modules["trio"] if is_trio() else asyncio).sleep(seconds)


def is_trio() -> bool:
    """Whether the loop that runs here is trio's, which httpx supports, too."""
    return "trio" in sys.modules and asyncio._get_running_loop() is None
