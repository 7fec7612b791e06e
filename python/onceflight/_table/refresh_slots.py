"""Limits the number of background refreshes in the process.

A task whose lease has ended is presumed to hang, and no longer counts towards the limit. It is not cancelled, because
it may be spending a single-use token. A second limit therefore bounds all refreshes, including such tasks. Threads are
too expensive for that, so they always count.
"""

from __future__ import annotations

import logging
import threading
from math import inf
from time import monotonic

from . import waits

LIMIT = 64
TOTAL_LIMIT = 256

STALLED = (
    "%d background refreshes are running, and none has finished for %d s, so further ones are skipped and results "
    "expire. Give the work its own timeouts. An async refresh stops counting after its lease, or max_lead with a store"
)

logger = logging.getLogger("onceflight")


class Slots:
    def __init__(self, limit: int = LIMIT, total_limit: int = TOTAL_LIMIT) -> None:
        self._limit = limit
        self._total_limit = total_limit
        self._lock = threading.RLock()  # It is reentrant because a finalizer may start a refresh.
        self._counted: dict[object, float] = {}  # Each slot maps to the time at which it stops counting.
        self._running = 0  # This includes the refreshes that no longer count.
        self._next_expiry = inf  # No slot stops counting before this time.
        self._full_since = inf  # This is when the limit was first reached after the last refresh finished.
        self._has_logged = False

    def has_room(self) -> bool:
        """Returns whether a refresh could start now. If not, logs once if no refresh has finished for long."""
        if not self._is_full():
            return True
        now = monotonic()
        with self._lock:
            self._expire(now)
            if not self._is_full():
                return True
            stalled_for = now - self._full_since
            if self._has_logged or stalled_for < waits.LOG_AFTER:
                return False
            self._has_logged = True
        logger.warning(STALLED, self._running, stalled_for)
        return False

    def acquire(self, lease: float | None = None) -> object | None:
        """Returns a slot that counts for ``lease`` seconds, or until it is released. Returns None at the limit."""
        slot = object()
        now = monotonic()
        expires_at = inf if lease is None else now + lease
        with self._lock:
            self._expire(now)
            if self._is_full():
                return None
            self._counted[slot] = expires_at
            self._running += 1
            self._next_expiry = min(self._next_expiry, expires_at)
            if self._is_full():
                self._full_since = min(self._full_since, now)
        return slot

    def release(self, slot: object) -> None:
        with self._lock:
            self._counted.pop(slot, None)
            self._running -= 1
            self._full_since = monotonic() if self._is_full() else inf
            # A program whose refreshes are merely slow reaches the limit again and again, and is not logged each time.
            if not self._running:
                self._has_logged = False

    def _is_full(self) -> bool:
        return len(self._counted) >= self._limit or self._running >= self._total_limit

    def _expire(self, now: float) -> None:
        """Stops counting the slots whose lease has ended. Requires the lock."""
        if now < self._next_expiry:
            return
        for slot, expires_at in self._counted.copy().items():
            if expires_at <= now:
                self._counted.pop(slot, None)
        self._next_expiry = min(self._counted.values(), default=inf)
