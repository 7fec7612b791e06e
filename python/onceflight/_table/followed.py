"""Measures how long a lead has been followed, across all of its followers.

The time belongs to the lead, because callers that give up early would otherwise never reach any threshold. It starts
with the first follower, and starts again after each item of a stream. Consecutive leads of this process whose leases
expire count as one from the second expiry on, because work that always outlasts its lease would otherwise never be
logged.

A lead of this process has its ``FollowedLead`` in its ``Leader``, where the first follower puts it.
A lead without followers therefore costs nothing. A lead of another process cannot be identified without a store call,
so ``RemoteLeads`` infers from this process's waits whether a key still has the same one.
"""

from __future__ import annotations

import threading
from time import monotonic

from .leader import Leader

REPEATED_EXPIRIES = 2
"""The number of consecutive expired leases after which the waits for their leads add up."""
EXPIRY_ADVICE = (
    "Earlier leaders were replaced when their leases expired, so the work may need a longer lease, or a longer "
    "max_lead with a heartbeat"
)

MAX_REMOTE_LEADS = 1000
MIN_GAP = 1.0
MAX_GAP = 300.0
"""These two limit the seconds without a follower after which a remote lead still counts as the same one."""


class FollowedLead:
    __slots__ = ("_earlier_since", "_expiries", "_logged", "advice", "followed_until", "last_item_at", "since")

    def __init__(self) -> None:
        self.since: float | None = None
        """The start of the first wait after the last item, by ``time.monotonic``."""
        self.last_item_at = 0.0
        self.followed_until = 0.0
        """The time at which the last follower left, or will next check its wait."""
        self._logged: dict[bool, object] = {}
        self.advice: str | None = None
        """Replaces the table's advice in the log message."""
        self._expiries = 0
        """The number of consecutive leads before this one whose leases have expired."""
        self._earlier_since: float | None = None
        """The earliest ``since`` of those leads."""

    def add_wait(self, start: float) -> float:
        """Counts a wait that began at ``start``, and returns the time since which the lead has been followed."""
        since = self.since
        self.since = since = max(start if since is None else min(since, start), self.last_item_at)
        return since

    def note_item(self) -> None:
        self.last_item_at = monotonic()
        self.since = self._earlier_since = None
        self._expiries = 0

    def succeed(self, expired: FollowedLead) -> None:
        """Continues the count of a lead whose lease has expired."""
        self._logged = expired._logged
        self._expiries = expired._expiries + 1
        starts = [since for since in (expired._earlier_since, expired.since) if since is not None]
        self._earlier_since = min(starts, default=None)
        if self._expiries >= REPEATED_EXPIRIES:
            self.since = self._earlier_since
            self.advice = EXPIRY_ADVICE

    def claim_log(self, is_spawned_by_leader: bool) -> bool:
        """Returns True for exactly one caller. Followers that the work itself has started get a separate message."""
        token = object()
        return self._logged.setdefault(is_spawned_by_leader, token) is token


def followed_lead(leader: Leader) -> FollowedLead:
    # If two threads get here at once, ``setdefault`` gives both the same object.
    lead: FollowedLead = leader.followed or vars(leader).setdefault("followed", FollowedLead())
    return lead


def inherit_waits(leader: Leader, expired: FollowedLead) -> None:
    """Lets a new leader continue the record of one whose lease has expired."""
    followed_lead(leader).succeed(expired)


def note_item(leader: Leader | None) -> None:
    """Records that the leader's stream has produced an item. The clock is read only if the lead has been followed."""
    if leader is not None and leader.followed is not None:
        leader.followed.note_item()


class RemoteLeads:
    """The leads of other processes for which callers of one table have waited without getting an outcome."""

    def __init__(self) -> None:
        self._leads: dict[bytes, FollowedLead] = {}  # The least recently followed lead comes first.
        self._lock = threading.RLock()  # It is reentrant because a finalizer may wait too.

    def get(self, name: bytes, start: float, ttl: float) -> FollowedLead:
        """Returns the lead that a wait from ``start`` follows.

        If the previous lead had completed less than ``ttl`` seconds ago, the caller would have got its result. After a
        longer gap between two waits, the key may have another lead, such as the next run of a periodic job.
        """
        max_gap = min(max(ttl, MIN_GAP), MAX_GAP)
        with self._lock:
            lead = self._leads.pop(name, None)
            if lead is None or start - lead.followed_until > max_gap:
                lead = FollowedLead()
                lead.followed_until = start
            self._leads[name] = lead
            if len(self._leads) > MAX_REMOTE_LEADS:
                self._leads.pop(next(iter(self._leads)), None)
            return lead

    def note_outcome(self, name: bytes) -> None:
        """Records that a caller has got an outcome, so that the next wait follows a new lead."""
        if name in self._leads:
            with self._lock:
                self._leads.pop(name, None)
