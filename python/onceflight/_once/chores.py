"""What a process does beside its requests, at a later time."""

from __future__ import annotations

import atexit
import time
from contextlib import suppress
from threading import Condition, Thread
from typing import Callable, Dict

from .._common import fork

LAST_CHANCE = 6.0
"""Seconds that a process spends on its chores as it ends."""

Chore = Callable[[], None]
"""One that wants to be called again adds itself again."""


class Chores:
    """Calls them when they are due. Each call has a thread, so a connection that hangs holds up no other."""

    def __init__(self) -> None:
        self._reset_if_forked()
        fork.in_child(self._reset_if_forked)
        atexit.register(self._hurry)

    def _reset_if_forked(self) -> None:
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
                self._start_those_due()
                self._wakes = min(self._due.values(), default=0)
                self._changed.wait(max(0, self._wakes - time.monotonic()))
            self._is_watching = False

    def _start_those_due(self) -> None:
        for chore in [chore for chore, due in self._due.items() if due <= time.monotonic()]:
            del self._due[chore]
            with suppress(RuntimeError):  # Python starts no thread while it ends
                Thread(target=self._call, args=(chore,), name="onceflight-chore", daemon=True).start()
                self._running += 1

    def _call(self, chore: Chore) -> None:
        try:
            chore()
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()

    def _hurry(self) -> None:
        """A worker that is replaced first tries to save what it still owes."""
        with self._changed:
            self._changed.wait_for(lambda: not self._running, LAST_CHANCE / 2)
            owed, self._due = list(self._due), {}
        until = time.monotonic() + LAST_CHANCE
        for chore in owed:
            if time.monotonic() < until:
                with suppress(RuntimeError):  # of one that adds itself again
                    chore()


chores = Chores()
