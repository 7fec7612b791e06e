"""Detached requests, which continue after the caller that started them has stopped waiting.

A request that must not be sent twice is detached, because its followers depend on its response. A separate thread or
task sends the request, and the first caller only waits for it. ``SharedRequest`` defines what happens when that caller
stops waiting. A request that may be resent is not detached: it ends with its caller, and a follower sends it again.
"""

from __future__ import annotations

import sys
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any, Awaitable, Callable, Coroutine, List, Optional, cast

from .._common.green_threads import Condition, start_beside_sockets
from .._common.loops import run_blocking, sleep, spawn

if TYPE_CHECKING:
    from .responses import LiveResponse
    from .shared import SharedRequest

POLL_INTERVAL = 0.25  # Seconds between checks for remaining followers.

sending: ContextVar[Optional[SharedRequest]] = ContextVar("onceflight_sending", default=None)
"""The detached request that this thread or task is sending; see ``sockets``."""


def set_sending(shared: SharedRequest) -> None:
    sending.set(shared if shared.call.is_direct else None)  # An application behind a mock may send its own requests.


def send_detached(send: Callable[[], Coroutine[Any, Any, LiveResponse]], shared: SharedRequest) -> LiveResponse:
    outcome: Future[LiveResponse] = Future()

    def fail(error: BaseException) -> None:
        with suppress(InvalidStateError):  # The caller has stopped waiting.
            outcome.set_exception(error)

    def run() -> None:
        set_sending(shared)
        try:
            live = run_blocking(send())
        except BaseException as error:
            return fail(error)
        try:
            outcome.set_result(live)
        except InvalidStateError:
            live.close()

    shared.wake_caller = fail
    try:
        start_thread("onceflight-request", run)
        return _wait_for_result(outcome)
    except BaseException:
        if outcome.cancel():  # Ctrl-C or another signal handler has interrupted the wait.
            shared.leave()
        elif outcome.exception() is None:
            outcome.result().close()
        raise


async def send_detached_async(send: Callable[[], Awaitable[LiveResponse]], shared: SharedRequest) -> LiveResponse:
    import anyio  # httpx depends on anyio.

    delivered, scope = anyio.Event(), anyio.CancelScope()
    outcomes: List[Any] = []  # Only the first outcome counts.

    def deliver(outcome: Any) -> bool:
        outcomes.append(outcome)
        delivered.set()
        return len(outcomes) == 1

    async def run() -> None:
        set_sending(shared)
        try:
            with scope:
                live = await send()
                if not deliver(live):
                    await live.close()
        except anyio.get_cancelled_exc_class():  # The event loop is shutting down.
            deliver(shared.call.error_of("ReadError", "the task that sent this request was cancelled"))
            raise
        except BaseException as error:
            deliver(error)

    shared.wake_caller = deliver
    spawn(run)
    try:
        await delivered.wait()
    except BaseException:
        if not deliver(None) and not isinstance(outcomes[0], BaseException):
            spawn(outcomes[0].close)
        leave_async(shared, scope)
        raise
    if isinstance(outcomes[0], BaseException):
        leave_async(shared, scope)
        raise outcomes[0]
    return cast("LiveResponse", outcomes[0])


def leave_async(shared: SharedRequest, scope: Any) -> None:
    """Records that the first caller has stopped waiting, and cancels the scope as soon as no follower is waiting."""

    async def watch() -> None:
        while shared.leave():
            await sleep(POLL_INTERVAL)
        scope.cancel()

    if shared.leave():
        spawn(watch)
    else:
        scope.cancel()


def _wait_for_result(outcome: Future[LiveResponse]) -> LiveResponse:
    """Unlike ``Future.result``, this lets the request run if a greenlet of this thread sends it."""
    done = Condition()

    def notify(finished: object) -> None:
        with done:
            done.notify_all()

    outcome.add_done_callback(notify)
    with done:
        done.wait_for(outcome.done)
    return outcome.result()


def start_thread(name: str, run: Callable[[], None]) -> None:
    """Starts a thread with the caller's context. If that is impossible, runs the function on this thread."""
    context = copy_context()
    if not sys.is_finalizing():
        with suppress(RuntimeError):
            return start_beside_sockets(name, lambda: context.run(run))
    context.run(run)
