"""What the other callers of this process know about the leader of a key."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .followed import FollowedLead


class Leader:
    """An entry of ``Core.leading``. Followers use it to detect deadlocks, and to log long waits."""

    # ``Grant.start`` sets the attributes. A constructor would add a tenth to the time of a miss.
    thread: int
    """The ID of the only thread that can settle the lead, or 0."""
    source: Any
    """The function that the leader runs, or the code object that began the lead."""
    since: float
    """The start of the lead, by ``time.monotonic``."""
    offset = -1
    """The bytecode offset in that code object."""
    task: asyncio.Task[Any] | None = None
    """The only task that can settle the lead, if there is one."""
    lead_id = 0
    """The native ID of a task's lead, with which another caller can abandon it."""
    is_settled = False
    """The mark that ``restore_leader`` sets."""
    followed: FollowedLead | None = None
    """The record of the waits for this lead, which its first follower adds."""

    def bind_to_task(self, task: asyncio.Task[Any], lead_id: int) -> None:
        self.lead_id = lead_id  # This comes first, because another thread reads it once there is a task.
        self.task = task


def restore_leader(leading: dict[bytes, Leader], name: bytes, own: Leader, popped: Leader | None) -> None:
    """Puts back a successor's entry, which a settling leader has popped instead of its own.

    A dict has no atomic compare-and-delete, and a lock would slow every call. The successor may settle while its entry
    is out of the dict. It then marks the entry, so that one of the two threads removes it and no wait mistakes it for a
    deadlock.
    """
    own.thread = 0
    own.task = None
    own.is_settled = True
    popped = popped or leading.pop(name, None)
    while popped is not None and not popped.is_settled:
        leading.setdefault(name, popped)
        popped = leading.pop(name, None) if popped.is_settled else None
