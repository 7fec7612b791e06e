"""Who waits for whom: a wait that can't end is refused, and one that takes long is logged.

Each lead says who can settle it: a thread, or a task on one. Each wait is entered here, and checks whether that leader
waits for a key of this very thread or task, maybe through others. The library has the same check, but sees only threads
that block inside it. A wait with a deadline ends, and closes no ring; only waiting for oneself is refused even so.

A thread that has its response stands here until it runs again, and others may lead that key by then. So a ring counts
only if each wait in it is for the leader that it found when it looked last.

Only waits for keys are known. A leader that joins a thread, or awaits a task, which wants its key, is logged.
"""

from __future__ import annotations

import asyncio
import dis
import logging
import threading
import time
from contextvars import ContextVar
from functools import partial
from types import CodeType, TracebackType
from typing import Any, Dict, Hashable, Optional, Tuple, Type

from .. import _native
from .._common import fork
from .._native import Core
from ..errors import WouldDeadlock
from ..outcome import Leader

FIRST = 1.0  # seconds until a wait looks again; later as long as it has lasted
LONG = 30.0  # seconds after which a wait is logged
MOST = 1000  # leads that are known to the log
RING = 64  # waits that are followed. Without a limit, a long chain would take quadratic time

logger = logging.getLogger("onceflight")

started_by: ContextVar[Tuple[Tuple[bytes, float], ...]] = ContextVar("onceflight_started_by", default=())
"""The key and the start of each ``aio.run`` whose work has started this task. Such a task may wait for that key, as a
refresh in the background does. So this only explains a long wait, and refuses none."""

_waits: Dict[Hashable, Wait] = {}  # by task, or else by thread
_lock = threading.RLock()  # of _waits. Reentrant: a finalizer may wait, too


class Wait:
    """A thread or a task that waits for a key, within ``with``."""

    __slots__ = ("core", "name", "is_short", "is_endless", "task", "thread", "since", "leader", "before", "pause")

    def __init__(self, core: Core, name: bytes, timeout_ms: int, task: Optional[asyncio.Task[Any]] = None) -> None:
        self.core = core
        self.name = name
        self.is_short = timeout_ms == 0  # it only asks
        self.is_endless = timeout_ms == _native.FOREVER
        self.task = task
        self.thread = threading.get_ident()
        self.since = time.monotonic()
        self.leader: Optional[Leader] = None  # for which it waits, as of its last look
        self.before: Optional[Wait] = None  # a signal's handler may wait within a wait

    def __enter__(self) -> Wait:
        with _lock:
            self.before = _waits.get(self.task or self.thread)
            _waits[self.task or self.thread] = self
        try:
            self.pause = self.look()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        with _lock:
            if self.before is None:
                _waits.pop(self.task or self.thread, None)
            else:
                _waits[self.task or self.thread] = self.before

    def look(self) -> float:
        """Returns the seconds until the next look is due."""
        leader = self.core.leading.get(self.name)
        # Of the waits in a ring, the last one that learns of its leader sees the ring.
        if leader is not None and leader is not self.leader and not self.is_short:
            with _lock:
                self.leader = leader
                if self._is_stuck(leader):
                    self.is_endless = False  # for others, who would see the ring too
                    text = _native.describe(WouldDeadlock.code)
                    raise WouldDeadlock(f"{text}: {_shown(self.name)} is led {_by(leader)}")
        waited = time.monotonic() - self.since
        if waited >= LONG:
            self._log(leader, waited)
            return LONG
        return min(max(FIRST, waited), LONG - waited)

    def _is_stuck(self, leader: Leader) -> bool:
        for _ in range(RING):
            thread, task = leader[:2]
            # A thread that waits stops all of its tasks. A task that waits doesn't.
            if task is self.task if task is not None and self.task is not None else thread == self.thread:
                return True
            onward = _waits.get(task) or _waits.get(thread)
            if onward is None or not (self.is_endless and onward.is_endless):
                return False
            following: Optional[Leader] = onward.core.leading.get(onward.name)
            if following is None or onward.leader is not following:
                return False
            leader = following
        return False

    def _log(self, leader: Optional[Leader], waited: float) -> None:
        """Once for each lead; and once for a wait, if its leader isn't known."""
        lead = self.name, self.since if leader is None else leader[2]
        is_within = lead in started_by.get()
        told = self.core.told
        if (lead, is_within) in told:
            return
        if len(told) >= MOST:
            told.clear()
        told.add((lead, is_within))
        if leader is not None:
            who = f"is led {_by(leader)}"
            # As in a notebook, where a cell has begun, has failed, and is run again.
            if not leader[0] and getattr(leader[3], "co_name", None) == "<module>":
                who += ". A variable may still have that lead: abandon it, or begin by `with table.begin(...)`"
        else:
            who = "another process leads" if self.core.durable else "a caller was about to lead when it was interrupted"
        if is_within:
            who += ". That work has started this caller: if it awaits the caller, neither can end"
        logger.warning("a caller has waited %d s for %s, which %s", waited, _shown(self.name), who)


def _shown(name: bytes) -> str:
    return f"the key {name.decode(errors='backslashreplace')[:100]!r}"


def _by(leader: Leader) -> str:
    """Who leads, since when, and from which line."""
    thread, task, since, source, offset = leader[:5]
    words = []
    if task is not None:
        words.append(f"by the task {task.get_name()!r}")
    elif thread:
        names = [each.name for each in threading.enumerate() if each.ident == thread]
        words.append(f"by the thread {names[0] if names else thread!r}")
    words.append(time.strftime("since %H:%M:%S", time.localtime(time.time() - time.monotonic() + since)))
    code = getattr(source.func if isinstance(source, partial) else source, "__code__", source)
    if isinstance(code, CodeType):
        lines = [line for start, line in dis.findlinestarts(code) if start <= offset and line is not None]
        words.append(f"from {code.co_filename}:{lines[-1] if lines else code.co_firstlineno}")
    return ", ".join(words)


def _after_fork() -> None:
    global _lock
    _lock = threading.RLock()  # another thread may have held it
    _waits.clear()


fork.in_child(_after_fork)
