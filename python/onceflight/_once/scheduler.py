"""What a process does beside its requests, at a later time."""

from __future__ import annotations

import atexit
import time
from contextlib import suppress
from threading import Condition, Thread
from typing import Callable, Dict

from .._common import fork

SHUTDOWN_TIMEOUT = 6.0
"""Seconds that a process spends on its chores as it ends."""

Task = Callable[[], None]
"""One that wants to be called again adds itself again."""


class Scheduler:
    """Calls them when they are due. Each call has a thread, so a connection that hangs holds up no other."""

    def __init__(self) -> None:
        self._reset_if_forked()
        fork.in_child(self._reset_if_forked)
        atexit.register(self._drain)

    def _reset_if_forked(self) -> None:
        self._changed = Condition()
        self._due: Dict[Task, float] = {}
        self._is_watching, self._running = False, 0

    def add(self, task: Task, after: float) -> None:
        with self._changed:
            due = self._due[task] = time.monotonic() + after
            if not self._is_watching:
                self._is_watching, self._next_wakeup = True, due
                Thread(target=self._watch, name="onceflight-scheduler", daemon=True).start()
            elif due < self._next_wakeup:
                self._changed.notify_all()

    def drop(self, task: Task) -> None:
        with self._changed:
            self._due.pop(task, None)

    def _watch(self) -> None:
        with self._changed:
            while self._due:
                self._start_due_tasks()
                self._next_wakeup = min(self._due.values(), default=0)
                self._changed.wait(max(0, self._next_wakeup - time.monotonic()))
            self._is_watching = False

    def _start_due_tasks(self) -> None:
        for task in [task for task, due in self._due.items() if due <= time.monotonic()]:
            del self._due[task]
            with suppress(RuntimeError):  # Python starts no thread while it ends
                Thread(target=self._call, args=(task,), name="onceflight-task", daemon=True).start()
                self._running += 1

    def _call(self, task: Task) -> None:
        try:
            task()
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()

    def _drain(self) -> None:
        """A worker that is replaced first tries to save what it still owes."""
        with self._changed:
            self._changed.wait_for(lambda: not self._running, SHUTDOWN_TIMEOUT / 2)
            pending, self._due = list(self._due), {}
        until = time.monotonic() + SHUTDOWN_TIMEOUT
        for task in pending:
            if time.monotonic() < until:
                with suppress(RuntimeError):  # of one that adds itself again
                    task()


scheduler = Scheduler()
