"""Schedules the thread that frees expired objects in an idle table. The library's own threads must not call Python."""

from __future__ import annotations

import threading
from math import inf
from typing import Callable, TypeVar

from .._common.clock import now
from .._native import FOREVER
from .timer import start_timer

T = TypeVar("T")

MIN_DELAY_MS = 50
"""The shortest time between two sweeps, so that short TTLs do not keep a thread busy."""


class SweepTimer:
    def __init__(self) -> None:
        self.lock = threading.RLock()  # It is reentrant because a finalizer may use the table.
        self.within_ms = FOREVER
        """A sweep is due within this time, so a result with a longer TTL needs no call of ``schedule``."""
        self._due = inf
        self._cancel: Callable[[], None] | None = None

    def schedule(self, delay_ms: int, owner: T, sweep: Callable[[T], object]) -> None:
        """Calls ``sweep(owner)`` after this delay or earlier. That function must call ``cancel`` first."""
        delay = max(delay_ms, MIN_DELAY_MS) / 1000
        with self.lock:
            due = now() + delay
            if due < self._due:
                self.cancel()
                try:
                    self._cancel = start_timer(delay, owner, sweep)
                except RuntimeError:  # No thread can start, usually because the interpreter is shutting down.
                    return
                self._due = due
            self.within_ms = min(self.within_ms, delay_ms)

    def cancel(self) -> None:
        with self.lock:
            self.within_ms = FOREVER
            self._due = inf
            cancel, self._cancel = self._cancel, None
            if cancel is not None:
                cancel()
