"""Abandons the leads of tasks whose event loop was closed without cancelling them.

Nothing happens during ``close``, because a process that is about to exit may still be doing the work on a thread. The
leads are abandoned when their table is first used on another loop, or when a caller finds such a leader.
"""

from __future__ import annotations

from .._common import loop_cleanup
from .._common.loop_cleanup import is_stranded
from .._native import Core
from ..outcome import STARTED, Grant
from .leader import Leader


def release_if_stranded(core: Core, leader: Leader | None) -> bool:
    """Calls ``release_stranded`` if this leader is stranded, and returns whether it is."""
    if leader is None or not is_stranded(leader.task):
        return False
    release_stranded(core)
    return True


def release_stranded(core: Core) -> None:
    loop_cleanup.run()  # Each stranded follower would otherwise be offered an abandoned lead.
    for name, leader in core.leading.copy().items():
        if is_stranded(leader.task):
            # The task's own grant becomes stale, as when its lease ends.
            grant = Grant(core)
            grant.name = name
            grant.leader = leader
            grant.event.lead = leader.lead_id
            grant.state = STARTED
            release(grant)


def release(grant: Grant) -> None:
    """Drops a stranded task's grant. The current caller may want another key, so it never waits for the store."""
    if grant.core.durable and grant.event.lead:
        grant.let_go_later()
    else:
        grant.drop()
