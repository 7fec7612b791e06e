"""How others know that a view is still at work, and what is left to do for a key after its request is over.

On a server, a thread renews the lease. On SQLite that would keep the view from writing, so there the leader holds a
lock on a file, which ends with its process.
"""

from __future__ import annotations

import atexit
import fcntl
import os
import time
from contextlib import suppress
from threading import Condition, Thread
from typing import Callable, Dict, Optional

from .._common import fork

LEASE = 6.0
"""Seconds after a leader's last sign of life from which on others take it for lost."""

Chore = Callable[[], Optional[float]]
"""Returns the seconds after which it wants to be called again. None: it is done."""


class Chores:
    """Calls them when they are due. Each call has a thread, so a connection that hangs holds up no other."""

    def __init__(self) -> None:
        self._start_anew()
        fork.in_child(self._start_anew)
        atexit.register(self._hurry)

    def _start_anew(self) -> None:
        self._changed = Condition()
        self._due: Dict[Chore, float] = {}
        self._is_watching, self._running = False, 0

    def add(self, chore: Chore, after: float) -> None:
        with self._changed:
            due = self._due[chore] = time.monotonic() + after
            if not self._is_watching:
                self._is_watching, self._wakes = True, due
                Thread(target=self._watch, name="onceflight-chores", daemon=True).start()
            elif due < self._wakes:
                self._changed.notify_all()

    def drop(self, chore: Chore) -> None:
        with self._changed:
            self._due.pop(chore, None)

    def _watch(self) -> None:
        with self._changed:
            while self._due:
                self._begin(time.monotonic())
                self._wakes = min(self._due.values(), default=0)
                self._changed.wait(max(0, self._wakes - time.monotonic()))
            self._is_watching = False

    def _begin(self, until: float) -> None:
        for chore in [chore for chore, due in self._due.items() if due <= until]:
            del self._due[chore]
            with suppress(RuntimeError):  # Python starts no thread while it ends
                Thread(target=self._call, args=(chore,), name="onceflight-chore", daemon=True).start()
                self._running += 1

    def _call(self, chore: Chore) -> None:
        try:
            after = chore()
            if after is not None:
                self.add(chore, after)
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()

    def _hurry(self) -> None:
        """A worker that is replaced first tries to save what it still owes."""
        with self._changed:
            self._changed.wait_for(lambda: not self._running, LEASE / 2)
            owed, self._due = list(self._due), {}
        until = time.monotonic() + LEASE
        for chore in owed:
            if time.monotonic() < until:
                chore()


chores = Chores()


class Lock:
    """Says that the lead of an epoch lives. It stands beside SQLite's file."""

    def __init__(self, database: str, epoch: int) -> None:
        self._path = _path(database, epoch)
        self._file = open(self._path, "wb")  # noqa: SIM115 # until release, or until nobody has the lead any more
        fcntl.flock(self._file, fcntl.LOCK_EX)

    def release(self) -> None:
        with suppress(OSError):  # also if a child of a fork has the lock, too
            os.unlink(self._path)
        self._file.close()


def is_held(database: str, epoch: int) -> bool:
    """Removes what a leader has left that died."""
    try:
        with open(_path(database, epoch), "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            os.unlink(file.name)
    except BlockingIOError:
        return True
    except OSError:
        pass
    return False


def _path(database: str, epoch: int) -> str:
    return f"{database}-onceflight-{epoch}"
