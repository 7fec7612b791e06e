"""Decides which thread may change a table of sessions.

Between a ``begin`` that leads and its ``record``, the library refuses all other changes. So other threads wait for
the ``record``. The thread that has begun doesn't, because it would wait for itself.
"""

from __future__ import annotations

import os
import threading
from typing import Callable, Optional

LOOK = 1.0  # seconds between two looks at whether the thread that has begun still lives


class Entry:
    """A request that has begun, and isn't recorded yet."""

    __slots__ = ("abandon", "thread", "failed")

    def __init__(self, abandon: Callable[[], object]) -> None:
        self.abandon = abandon
        self.thread = threading.current_thread()
        self.failed = False


class Turn:
    """``with turn``: no other thread has an open entry, and none can open one."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._process = os.getpid()
        self.entry: Optional[Entry] = None

    def __enter__(self) -> None:
        # The child of a fork may have inherited a lock that nobody releases. The library refuses its calls.
        if os.getpid() != self._process:
            return
        self._changed.acquire()
        try:
            while (entry := self.entry) and not entry.failed and self._is_anothers(entry):
                self._changed.wait(LOOK)
            if entry and entry.failed:
                # Only now, so that the caller of what failed has had the time to record it.
                self.entry = None
                entry.abandon()
        except BaseException:
            self._changed.release()
            raise

    def __exit__(self, *_: object) -> None:
        if os.getpid() == self._process:
            self._changed.release()

    @staticmethod
    def _is_anothers(entry: Entry) -> bool:
        return entry.thread is not threading.current_thread() and entry.thread.is_alive()

    def closed(self) -> None:
        """Is called when the open entry has been recorded."""
        with self._changed:
            self.entry = None
            self._changed.notify_all()

    def fail(self, entry: Entry) -> None:
        """The execution ended without a record. Unless it is recorded first, the next change closes the entry."""
        with self._changed:
            if self.entry is entry:
                entry.failed = True
                self._changed.notify_all()
