"""Serializes changes to a session table across threads.

When ``begin`` tells a caller to execute a request, the library rejects all other changes until that caller has called
``record``. Other threads therefore wait for the ``record``. The thread that called ``begin`` does not wait, because it
would deadlock.
"""

from __future__ import annotations

import os
import threading
from typing import Callable, Optional

LIVENESS_INTERVAL = 1.0  # Seconds between checks that the thread with the open entry is still alive.


class Entry:
    """A request that has begun and has not been recorded yet."""

    __slots__ = ("abandon", "thread", "failed")

    def __init__(self, abandon: Callable[[], object]) -> None:
        self.abandon = abandon
        self.thread = threading.current_thread()
        self.failed = False


class EntryLock:
    """While this lock is held, no other thread has an open entry or can open one."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._process = os.getpid()
        self.entry: Optional[Entry] = None

    def __enter__(self) -> None:
        # A forked child skips the lock, which it may have inherited in a locked state. That is safe, because the
        # library rejects the child's calls anyway.
        if os.getpid() != self._process:
            return
        self._changed.acquire()
        try:
            while (entry := self.entry) and not entry.failed and self._is_owned_by_other_thread(entry):
                self._changed.wait(LIVENESS_INTERVAL)
            if entry and entry.failed:
                # The entry is abandoned only now, so that the failed request's caller has had time to record it.
                self.entry = None
                entry.abandon()
        except BaseException:
            self._changed.release()
            raise

    def __exit__(self, *_: object) -> None:
        if os.getpid() == self._process:
            self._changed.release()

    @staticmethod
    def _is_owned_by_other_thread(entry: Entry) -> bool:
        return entry.thread is not threading.current_thread() and entry.thread.is_alive()

    def closed(self) -> None:
        """Signals that the open entry has been recorded."""
        with self._changed:
            self.entry = None
            self._changed.notify_all()

    def fail(self, entry: Entry) -> None:
        """Marks an entry whose execution ended without a record. The next change to the table abandons the entry,
        unless the entry is recorded first.
        """
        with self._changed:
            if self.entry is entry:
                entry.failed = True
                self._changed.notify_all()
