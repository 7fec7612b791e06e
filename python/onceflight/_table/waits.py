"""The wait-for graph, which detects deadlocks and logs long waits.

Each lead records the thread or task that will settle it. Each wait registers here, and checks whether that leader is
waiting, directly or indirectly, for a key that the waiter leads. The library has the same check, but sees only threads
that block inside it. A wait with a deadline does not count as part of a cycle, because it ends by itself. However, a
caller that waits for its own lead is rejected even if it has a deadline.

A thread that has received its response stays registered until it runs again, and its key may have a new leader by then.
A cycle therefore counts only if none of its keys has changed leaders since the wait for that key was last checked.

Only waits for keys are tracked. A leader may also wait for a thread or task that in turn needs the leader's key. That
deadlock is logged as a long wait, but is not rejected.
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
from .._values.names import printable
from ..errors import WouldDeadlock
from ..outcome import Leader

CHECK_INTERVAL = 1.0  # Seconds until the second check. Each later interval equals the time waited so far.
LOG_AFTER = 30.0  # Seconds after which a wait is logged.
MAX_LOGGED = 1000  # The number of leads that are remembered as already logged.
MAX_CYCLE_LEN = 64  # Without this limit, a long chain of waits would take quadratic time.

logger = logging.getLogger("onceflight")

started_by: ContextVar[Tuple[Tuple[bytes, float], ...]] = ContextVar("onceflight_started_by", default=())
"""The key and start time of each ``aio.run`` whose work has spawned this task. Such a task may legitimately wait for
that key, as a background refresh does. Its wait is therefore not rejected, and this variable only adds an explanation
to the log message about a long wait.
"""

_waits: Dict[Hashable, Wait] = {}  # The key is the task, or else the thread.
_lock = threading.RLock()  # This lock guards ``_waits``. It is reentrant because a finalizer may wait too.


class Wait:
    """Registers a thread or task as waiting for a key, for the duration of a ``with`` block."""

    __slots__ = ("core", "name", "is_probe", "is_endless", "task", "thread", "since", "leader", "outer", "pause")

    def __init__(self, core: Core, name: bytes, timeout_ms: int, task: Optional[asyncio.Task[Any]] = None) -> None:
        self.core = core
        self.name = name
        self.is_probe = timeout_ms == 0  # A probe does not wait.
        self.is_endless = timeout_ms == _native.FOREVER
        self.task = task
        self.thread = threading.get_ident()
        self.since = time.monotonic()
        self.leader: Optional[Leader] = None  # This is the leader at the last check.
        # The enclosing wait, if a signal handler has started this wait during another one.
        self.outer: Optional[Wait] = None

    def __enter__(self) -> Wait:
        with _lock:
            self.outer = _waits.get(self.task or self.thread)
            _waits[self.task or self.thread] = self
        try:
            self.pause = self.check()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        with _lock:
            if self.outer is None:
                _waits.pop(self.task or self.thread, None)
            else:
                _waits[self.task or self.thread] = self.outer

    def check(self) -> float:
        """Raises ``WouldDeadlock`` if the wait cannot end. Returns the seconds until the next check."""
        leader = self.core.leading.get(self.name)
        # A check is needed only when the leader changes: a cycle is detected by whichever of its waits is the last to
        # see its leader.
        if leader is not None and leader is not self.leader and not self.is_probe:
            with _lock:
                self.leader = leader
                if self._is_deadlocked(leader):
                    self.is_endless = False  # This keeps the other waits from reporting the same cycle.
                    text = _native.describe(WouldDeadlock.code)
                    raise WouldDeadlock(f"{text}: {_describe_key(self.name)} is led {_describe_leader(leader)}")
        waited = time.monotonic() - self.since
        if waited >= LOG_AFTER:
            self._log(leader, waited)
            return LOG_AFTER
        return min(max(CHECK_INTERVAL, waited), LOG_AFTER - waited)

    def _is_deadlocked(self, leader: Leader) -> bool:
        for _ in range(MAX_CYCLE_LEN):
            thread, task = leader[:2]
            # A waiting thread blocks all of its tasks, whereas a waiting task blocks only itself.
            if task is self.task if task is not None and self.task is not None else thread == self.thread:
                return True
            next_wait = _waits.get(task) or _waits.get(thread)
            if next_wait is None or not (self.is_endless and next_wait.is_endless):
                return False
            following: Optional[Leader] = next_wait.core.leading.get(next_wait.name)
            if following is None or next_wait.leader is not following:
                return False
            leader = following
        return False

    def _log(self, leader: Optional[Leader], waited: float) -> None:
        """Logs once per lead, or once per wait if the leader is unknown."""
        lead = self.name, self.since if leader is None else leader[2]
        is_spawned_by_leader = lead in started_by.get()
        logged = self.core.told
        if (lead, is_spawned_by_leader) in logged:
            return
        if len(logged) >= MAX_LOGGED:
            logged.clear()
        logged.add((lead, is_spawned_by_leader))
        if leader is not None:
            detail = f"is led {_describe_leader(leader)}"
            # This happens in a notebook when a cell begins a key, fails, and is run again.
            if not leader[0] and getattr(leader[3], "co_name", None) == "<module>":
                detail += ". A variable may still have that lead: abandon it, or begin by `with table.begin(...)`"
        else:
            detail = (
                "another process leads" if self.core.durable else "a caller was about to lead when it was interrupted"
            )
        if is_spawned_by_leader:
            detail += ". That work has started this caller: if it awaits the caller, neither can end"
        logger.warning("a caller has waited %d s for %s, which %s", waited, _describe_key(self.name), detail)


def _describe_key(name: bytes) -> str:
    return f"the key {printable(name)!r}"


def _describe_leader(leader: Leader) -> str:
    """Describes the leader: its thread or task, its start time and its source line."""
    thread, task, since, source, offset = leader[:5]
    parts = []
    if task is not None:
        parts.append(f"by the task {task.get_name()!r}")
    elif thread:
        names = [each.name for each in threading.enumerate() if each.ident == thread]
        parts.append(f"by the thread {names[0] if names else thread!r}")
    parts.append(time.strftime("since %H:%M:%S", time.localtime(time.time() - time.monotonic() + since)))
    code = getattr(source.func if isinstance(source, partial) else source, "__code__", source)
    if isinstance(code, CodeType):
        lines = [line for start, line in dis.findlinestarts(code) if start <= offset and line is not None]
        parts.append(f"from {code.co_filename}:{lines[-1] if lines else code.co_firstlineno}")
    return ", ".join(parts)


def _after_fork() -> None:
    global _lock
    _lock = threading.RLock()  # Another thread may have held the lock at the fork.
    _waits.clear()


fork.in_child(_after_fork)
