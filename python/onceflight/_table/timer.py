"""A timer whose thread ends as soon as the timer is cancelled or its owner is freed.

``threading.Timer`` cannot be cancelled from a finalizer. Its ``cancel`` takes a lock, and the garbage collector may run
the finalizer on the timer's own thread while that thread holds the lock. This timer sleeps by waiting for a lock, so
cancelling it only releases that lock.
"""

from __future__ import annotations

import threading
import weakref
from contextlib import suppress
from functools import partial
from typing import Callable, TypeVar

from .._common.green_threads import new_thread

T = TypeVar("T")


def start_timer(delay: float, owner: T, action: Callable[[T], object]) -> Callable[[], None]:
    """Calls ``action(owner)`` after the delay, and returns a function that cancels that call.

    The timer does not keep its owner alive. Raises ``RuntimeError`` if no thread can be started.
    """
    pending = threading.Lock()
    pending.acquire()
    cancel = partial(_release, pending)
    reference = weakref.ref(owner, cancel)

    def run() -> None:
        is_cancelled = pending.acquire(timeout=min(delay, threading.TIMEOUT_MAX))
        if not is_cancelled and (live_owner := reference()) is not None:
            action(live_owner)

    new_thread(target=run, name="onceflight-expiry", daemon=True).start()
    return cancel


def _release(pending: threading.Lock, _reference: object = None) -> None:
    with suppress(RuntimeError):  # The timer has been cancelled before.
        pending.release()
