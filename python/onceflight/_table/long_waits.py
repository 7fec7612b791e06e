"""The log message about a long wait, and the descriptions of keys and leaders that errors use too."""

from __future__ import annotations

import dis
import logging
import threading
import time
from contextvars import ContextVar
from functools import partial
from types import CodeType

from .._values.names import printable
from .followed import FollowedLead, RemoteLeads
from .leader import Leader

logger = logging.getLogger("onceflight")

started_by: ContextVar[tuple[tuple[bytes, float], ...]] = ContextVar("onceflight_started_by", default=())
"""The key and start time of each ``aio.run`` whose work has spawned this task. Such a task may legitimately wait for
that key, as a background refresh does. Its wait is therefore not rejected, and this variable only adds an explanation
to the log message about a long wait.
"""


class LongWaits:
    """What the followers of one table share."""

    def __init__(self, is_durable: bool, ttl_ms: int, limit: str | None) -> None:
        """``limit`` names the options that let another caller take over. It is None if work must not be repeated."""
        self.remote_leads = RemoteLeads()
        self.ttl_ms = ttl_ms
        self._is_durable = is_durable
        self._advice = "" if limit is None else f"To let another caller take over from work that hangs, set {limit}"

    def log(self, name: bytes, leader: Leader | None, lead: FollowedLead, summary: str, is_lock: bool) -> None:
        """Logs once per lead. ``summary`` says who has waited, and for how long."""
        is_spawned_by_leader = leader is not None and (name, leader.since) in started_by.get()
        if not lead.claim_log(is_spawned_by_leader):
            return
        if leader is not None:
            detail = f"is led {describe_leader(leader)}"
            # This happens in a notebook when a cell begins a key, fails, and is run again.
            if not leader.thread and getattr(leader.source, "co_name", None) == "<module>":
                detail += ". A variable may still have that lead: abandon it, or begin by `with table.begin(...)`"
        elif self._is_durable:
            detail = "another process leads"
        else:
            detail = "a caller was about to lead when it was interrupted"
        if is_spawned_by_leader:
            detail += ". That work has started this caller: if it awaits the caller, neither can end"
        advice = self._advice if lead.advice is None else lead.advice
        if advice and not is_lock:
            detail += f". {advice}"
        logger.warning("%s for %s, which %s", summary, describe_key(name), detail)


def describe_key(name: bytes) -> str:
    return f"the key {printable(name)!r}"


def describe_leader(leader: Leader) -> str:
    """Describes the leader: its thread or task, its start time and its source line."""
    thread, task, source = leader.thread, leader.task, leader.source
    parts = []
    if task is not None:
        parts.append(f"by the task {task.get_name()!r}")
    elif thread:
        names = [each.name for each in threading.enumerate() if each.ident == thread]
        parts.append(f"by the thread {names[0] if names else thread!r}")
    parts.append(time.strftime("since %H:%M:%S", time.localtime(time.time() - time.monotonic() + leader.since)))
    code = getattr(source.func if isinstance(source, partial) else source, "__code__", source)
    if isinstance(code, CodeType):
        lines = [line for start, line in dis.findlinestarts(code) if start <= leader.offset and line is not None]
        parts.append(f"from {code.co_filename}:{lines[-1] if lines else code.co_firstlineno}")
    return ", ".join(parts)
