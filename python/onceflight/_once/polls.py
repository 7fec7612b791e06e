"""Tells a poll from the waiting page that the view has rejected the request that the page was waiting for.

A rejection, such as a declined card, releases the key. So does a repeatable view that fails after a charge, so a
missing record proves nothing. A rejected form therefore leaves a `Rejection` as the summary of its released record (see
``src/store/sql/caller/released.rs``). A poll believes it only under two conditions:

- The waiting page has the ID of the lead that wrote it.
- That lead is still the last one of the key, the key's alias and the lock. A later lead may have charged the card. Its
  claim replaces these rows before its view starts.

A poll never claims a record, because that would erase the summary. In all other cases, a poll without a stored response
warns that the customer may have been charged.

The stored summary of a lock is ``LOCK_SUMMARY``. That of a key is a JSON object:

| member | value |
|-|-|
| ``status`` | a 4xx, or 503 if the view failed without any effect |
| ``ownership`` | the headers of ``responses.ownership``, as a list of pairs of a name and a value |
| ``lock`` | the ID of the lock's record in hex, or null |
"""

from __future__ import annotations

import hashlib
import json
from typing import NamedTuple, Optional

from .._http.rules import Headers
from .forms import LEAD_FIELD
from .naming import NamedRequest
from .records import Records, SqlLead

REJECTION_TTL = 3600.0
"""The maximum number of seconds for which a rejection is kept."""
LOCK_SUMMARY = b"rejected"
"""The summary of a lock's record, of which a poll needs only the token."""


class Rejection(NamedTuple):
    """The fact that a view has rejected a request. It holds nothing of the form or of the view's page."""

    status: int
    """A 4xx, or ``NOT_EXECUTED`` if the view failed without any effect."""
    ownership: Headers
    """The digests that restrict its readers, as for a stored response."""


def current_lead(records: Records, request: NamedRequest) -> str:
    """Returns the ID of the lead that a duplicate waits for, or an empty string if its record is gone."""
    last = None if request.name is None else records.last_lead(request.name)
    return "" if last is None else _lead_id(last.token)


def release(
    records: Records, key: SqlLead, lock: Optional[SqlLead], rejection: Rejection, *, keep_for: float, has_mark: bool
) -> bool:
    """Releases the records of a rejected request. Returns False if one of its leads had ended."""
    ttl = min(REJECTION_TTL, keep_for)
    # The lock's ID is stored, because a poll lacks the fields from which the lock's name may be built.
    summary = {"status": rejection.status, "ownership": rejection.ownership, "lock": lock and lock.id.hex()}
    had_lock = lock is None or records.release_with_summary(lock, LOCK_SUMMARY, ttl, has_mark=has_mark)
    had_key = records.release_with_summary(key, json.dumps(summary).encode(), ttl, has_mark=has_mark)
    return had_lock and had_key


def find_rejection(records: Records, poll: NamedRequest) -> Optional[Rejection]:
    """Returns the rejection of the request that a poll waits for, unless a later request may have run the view."""
    last = None if poll.name is None else records.last_lead(poll.name)
    if last is None or last.summary is None or _lead_id(last.token) != poll.body.fields.get(LEAD_FIELD):
        return None
    summary = json.loads(last.summary)
    lock_id = summary["lock"] and bytes.fromhex(summary["lock"])
    for row in filter(None, (lock_id, poll.alias)):
        other = records.last_lead(row)
        if other is None or other.token != last.token:
            return None
    return Rejection(summary["status"], [(name, value) for name, value in summary["ownership"]])


def _lead_id(token: bytes) -> str:
    """Hashes a token for the waiting page, because the token itself is the right to settle the record."""
    return hashlib.sha256(token).hexdigest()[:32]
