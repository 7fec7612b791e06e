"""Calls that block, made for tasks on threads of their own. The process waits for these threads before it ends.

The executor of the event loop isn't used: all its threads may wait for such a call.
"""

from __future__ import annotations

import asyncio
import threading
from typing import Any, Callable


def aside(fn: Callable[..., Any], *arguments: Any) -> asyncio.Future[Any]:
    """Starts the call. It goes on even if nobody waits for its result any more."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Any] = loop.create_future()

    def settle(settler: Callable[[Any], None], outcome: Any) -> None:
        if not future.done():
            settler(outcome)

    def call() -> None:
        try:
            settler, outcome = future.set_result, fn(*arguments)
        except BaseException as error:
            settler, outcome = future.set_exception, error
        try:
            loop.call_soon_threadsafe(settle, settler, outcome)
        except RuntimeError:  # the loop was closed meanwhile
            pass

    try:
        threading.Thread(target=call, name="onceflight-aio").start()
    except RuntimeError:  # no more threads: the loop has to wait
        call()
    return future
