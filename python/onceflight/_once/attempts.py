"""Counts finished attempts to derive the idempotency key that a view sends to its payment provider.

A provider replays its first response for each idempotency key. The key must therefore stay the same while the outcome
of a charge is unknown, and must change once the application has seen that outcome. The key is therefore derived from a
count of the finished attempts. The count changes only in the view's final transaction or in the transaction that
settles the record. A superseded leader can commit neither of them.

The scope ``ATTEMPTS`` has three kinds of row:

| key | body |
|-|-|
| ``salt`` | 16 random bytes, so that two databases derive different provider keys from the same order number |
| the SHA-256 of the lock or key, in hex | the count, a *version* and a *release time*, separated by spaces |
| ``alias``, a space, and the SHA-256 of an operation's alias | the key of the row with that operation's count |

The version is random, and changes with each commit. The release time is the Unix time at which the last view gave up
the lock, by the database's clock. A row may lack it.
"""

from __future__ import annotations

import hashlib
import os
from typing import Optional
from uuid import UUID, uuid4

from .._common import clock
from . import leases
from .records import Name, Records, SqlLead

ATTEMPTS = b"onceflight: attempts"
SALT = Name(ATTEMPTS, b"salt")
SHARED_TOKEN = b"\x01" * 16
"""Every lead writes the count with this token, because a row can only be replaced with the token that wrote it."""

NO_PROVIDER_KEY = (
    "provider_key() must be called inside a view with @once(repeatable=True) or @once(lock=...), while it handles a"
    " request such as POST. A GET needs lock=, and @once must cover no other method of its view"
)


class Attempts:
    """The stored count for one lock or key. ``load`` must be called after the claim."""

    stored: Optional[bytes] = None
    """The row as ``load`` found it."""
    is_key_used = False
    """Whether the view has asked for the provider key."""
    checked_at: Optional[float] = None
    """The ``clock.now`` value at which the request began to validate data, if it did so without the lock."""
    is_overtaken = False
    """Whether ``load`` found that another view gave up the lock after ``checked_at``."""

    def __init__(self, subject: Name, ttl: Optional[float] = None, alias: Optional[Name] = None) -> None:
        """All attempts with the same ``alias`` use the ``subject`` of the first one."""
        self._name = Name(ATTEMPTS, _digest(subject))
        self._alias = alias
        self._ttl = ttl
        self._salt, self._version = b"", uuid4().hex

    def read(self, records: Records, place: bytes = b"") -> Optional[bytes]:
        return records.get_row(self._name, place)

    def load(self, records: Records, lead: SqlLead) -> None:
        if self._alias is not None:
            self._resolve_alias(records, lead, _digest(self._alias))
        self.stored = self.read(records)
        while (salt := records.get_row(SALT)) is None:
            # A row can only be replaced with the token that wrote it, and each lead has its own token. If two requests
            # create the salt at once, the first one therefore wins.
            records.put_row(SALT, lead, os.urandom(16))
        self._salt = salt
        # A slow reply can only cause a false alarm, so a second reading of the clock has to confirm the first.
        self.is_overtaken = self._was_released_after_checks(records) and self._was_released_after_checks(records)

    def _resolve_alias(self, records: Records, lead: SqlLead, alias_digest: bytes) -> None:
        """Reading before writing is safe, because the record's own alias admits only one leader at a time."""
        row = Name(ATTEMPTS, b"alias " + alias_digest)
        if (first := records.get_row(row)) is not None:
            self._name = Name(ATTEMPTS, first)
        elif self._name.key != alias_digest:
            records.put_row(row, lead, self._name.key, self._ttl)

    def _was_released_after_checks(self, records: Records) -> bool:
        """Compares two times by the database's clock, because the clocks of two workers may differ.

        A release time far in the future is ignored, so that a clock that was set back can't make the lock unusable.
        """
        fields = (self.stored or b"").split()
        if self.checked_at is None or len(fields) < 3:
            return False
        now = records.now()
        # The age is measured after the query, so that the checks never appear more recent than they are.
        age = clock.now() - self.checked_at
        return now - age < float(fields[2]) < now + 2 * leases.LEASE

    @property
    def _count(self) -> int:
        return int(self.stored.split()[0]) if self.stored else 0

    def provider_key(self) -> str:
        self.is_key_used = True
        digest = hashlib.sha256(b"%s %s %d" % (self._salt, self._name.key, self._count)).digest()
        return str(UUID(bytes=digest[:16], version=4))

    def new_version(self) -> None:
        self._version = uuid4().hex

    def has_same_version(self, row: Optional[bytes]) -> bool:
        """Returns whether no commit separates ``row`` from the row that ``load`` found."""
        return _count_and_version(row) == _count_and_version(self.stored)

    def save(self, records: Records, lead: SqlLead, *, is_finished: bool, held_for: float = 0) -> None:
        """Writes the count. The write is not an increment, so repeating the call doesn't count an attempt twice.

        ``held_for`` is the number of seconds until the release time.
        """
        self._write(records, lead, f"{self._count + is_finished} {self._version}".encode(), held_for)

    def note_release(self, records: Records, lead: SqlLead) -> None:
        """Updates only the release time. The row is read again, because the view's last commit may have failed."""
        if (row := self.read(records)) is not None:
            self._write(records, lead, _count_and_version(row), 0)

    def _write(self, records: Records, lead: SqlLead, count_and_version: bytes, held_for: float) -> None:
        body = b"%s %.6f" % (count_and_version, records.now() + held_for)
        records.put_row(self._name, lead._replace(token=SHARED_TOKEN), body, self._ttl)


def _digest(name: Name) -> bytes:
    return hashlib.sha256(name.scope + b"\n" + name.key).hexdigest().encode()


def _count_and_version(row: Optional[bytes]) -> bytes:
    return b" ".join((row or b"").split()[:2])
