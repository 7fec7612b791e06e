"""Helpers for code that runs on both threads and tasks, and under both asyncio and Trio.

Shared logic is written once, as a coroutine. A task awaits it, and a thread runs it with ``run_blocking``. On a thread,
each ``await`` only leads to an ordinary blocking call, so the coroutine never suspends and needs no event loop.
"""

from __future__ import annotations

import asyncio
import sys
from contextvars import copy_context
from functools import partial
from typing import Any, Callable, Coroutine, Optional, Set, TypeVar, cast

T = TypeVar("T")

tasks: Set[asyncio.Task[Any]] = set()  # The loop holds only weak references to its tasks.


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a coroutine has suspended on a thread, where no loop resumes it")


def running_loop() -> Optional[asyncio.AbstractEventLoop]:
    """Returns None under Trio, and on a thread without a loop."""
    return asyncio._get_running_loop()


def trio() -> Any:
    """Returns the ``trio`` module if Trio is the running loop, and otherwise None."""
    return sys.modules.get("trio") if running_loop() is None else None


def start_task(coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    task = asyncio.get_running_loop().create_task(coroutine)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


def spawn(run: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Starts a task in either kind of loop, with the caller's context."""
    if trio():
        trio().lowlevel.spawn_system_task(run, context=copy_context())
    else:
        start_task(run())


async def sleep(seconds: float) -> None:
    await (trio() or asyncio).sleep(seconds)


def call_soon() -> Callable[[Callable[[], None]], object]:
    """Returns a thread-safe function that schedules a callback in the current loop. The callback runs in a copy of the
    current context, because httpx uses the context to tell asyncio from Trio.
    """
    loop: Any = trio().lowlevel.current_trio_token() if trio() else asyncio.get_running_loop()
    return partial(loop.run_sync_soon if trio() else loop.call_soon_threadsafe, copy_context().run)
