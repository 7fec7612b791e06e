"""Lets a client correct a request whose view has committed rows and then responded with a 4xx.

The rows may be a payment, followed by an error that a handler has turned into a 400. They may also just log an invalid
request. The 4xx is therefore stored, and the client key keeps replaying it to the same payload. Another payload may
take the key over, but only after ``CORRECTION_DELAY``, because each click of a double click can have a new card token.

The scope ``CORRECTIONS`` has one row for each response that was removed in this way. Its key is a digest of the
record's name and of ``REJECTED_AT``, and its body is the token of the request that removed the response.
"""

from __future__ import annotations

import hashlib
from http import HTTPStatus
from typing import Optional, Tuple

from .._common import clock
from .naming import NamedRequest
from .records import Name, Records, SqlLead

CORRECTION_DELAY = 10
"""The number of seconds after which a user can send a corrected request, if the rejected one has written rows.

The view may have recorded a declined card, or failed to send an email after the payment. This time covers a double
click, and then lets the user try another card.
"""
REJECTED_AT = "onceflight-rejected-at"
"""A stored header that is never sent. It has the Unix time of a 4xx that a corrected request may replace."""
CORRECTIONS = b"onceflight: corrections"
ROW_TTL = 24 * 3600.0
"""The lifetime in seconds of a row in ``CORRECTIONS``, which has to outlast the transaction of a stalled duplicate."""


def header() -> Tuple[str, str]:
    """Returns the header that makes a stored response replaceable."""
    return REJECTED_AT, f"{clock.wall():.6f}"


def release_rejected_key(records: Records, request: NamedRequest, token: bytes) -> None:
    """Releases the key of a request with another payload, if that may be a correction. Needs a transaction."""
    name = request.name
    assert name is not None, "only a key compares payloads"
    rejected_at = _time_of_rejection(request, records.get_row(name))
    # The difference is negative if another worker's clock is ahead.
    if rejected_at is None or abs(clock.wall() - float(rejected_at)) < CORRECTION_DELAY:
        return
    # Only the first request can write this row. A duplicate that has read the same 4xx would otherwise remove the
    # first one's response.
    row = Name(CORRECTIONS, hashlib.sha256(name.key + rejected_at.encode()).hexdigest().encode())
    records.put_row(row, SqlLead(id=bytes(16), token=token, epoch=0), token, ROW_TTL)
    if records.get_row(row) == token:
        records.release(name)


def _time_of_rejection(request: NamedRequest, data: Optional[bytes]) -> Optional[str]:
    # Other records aren't decoded, because one without a response would call the application's ``page`` function.
    if data is None or REJECTED_AT.encode() not in data:
        return None
    response = request.options.rules.replay_stored(request.native, HTTPStatus.BAD_REQUEST, data)
    return next((value for field, value in response.headers if field.lower() == REJECTED_AT), None)
