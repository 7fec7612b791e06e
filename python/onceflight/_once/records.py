"""Operations on the idempotency records in an application's database, executed on the application's own connections.

The C library generates each query and interprets its rows. ``src/store/sql/caller/leads.rs`` describes the operations.
"""

from __future__ import annotations

import ctypes
import math
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple, Union

from .._common import clock
from .._http.rules import KEEP, MAY_HAVE_HAPPENED, NOTHING_HAPPENED, Verdict
from .._native import PENDING, check, quick
from ..errors import InvalidArgument, Mismatch, StoreFailed, Timeout, Unknown

Values = Dict[str, Any]
Reply = Union[int, List[Tuple[Any, ...]]]
"""The rows that a query returned, or the number of rows that a statement changed."""

MYSQL = ("mysql", "mariadb")

REQUESTS, ROUTES, LOCKS = SCOPES = b"onceflight: requests", b"onceflight: routes", b"onceflight: locks"
"""The scopes of the records for client keys, ``key=`` and ``lock=``."""

RELEASED = Verdict(NOTHING_HAPPENED, None, 0, b"", None)
"""The request had no effect, so a retry may run the view."""
BLOCKED = Verdict(MAY_HAVE_HAPPENED, None, 0, b"", None)
"""The request may have had an effect, so retries are rejected until an operator decides."""
DONE = Verdict(KEEP, None, 200, b"\0", None)
"""The request took effect, but has no response to replay."""


class Name(NamedTuple):
    """Identifies a record."""

    scope: bytes
    key: bytes
    fingerprint: Optional[bytes] = None
    """The payload's fingerprint, or None if payloads aren't compared."""


class Alias(NamedTuple):
    """A second name for a record."""

    key: bytes
    user: bytes
    """The verified user, or empty. Different users never share an alias."""
    ttl: Optional[float]


class SqlLead(NamedTuple):
    """The right to run the view and to settle its record."""

    id: bytes
    token: bytes
    epoch: int
    place: bytes = b""
    """The Postgres schema of the records table. It is needed because the view may change the ``search_path``."""


class StoredResponse(NamedTuple):
    """The response in a completed record."""

    status: int
    data: bytes
    is_by_alias: bool = False


class ExpiredLead(NamedTuple):
    """A lead whose lease has expired."""

    id: bytes
    epoch: int


class LastLead(NamedTuple):
    """The lead that has written a row last."""

    token: bytes
    summary: Optional[bytes] = None
    """The summary of a released record, until it expires."""


Claimed = Union[SqlLead, StoredResponse, ExpiredLead, int]
"""An ``int`` is the reason for a rejection."""

IN_PROGRESS, UNKNOWN, MISMATCH, BUSY = Timeout.code, Unknown.code, Mismatch.code, StoreFailed.code
_REASONS = {b"in progress": IN_PROGRESS, b"unknown": UNKNOWN, b"mismatch": MISMATCH}

_POSTGRES_ISOLATION = (
    "SELECT current_setting('transaction_isolation'), set_config('idle_in_transaction_session_timeout', '10s', true)"
)
_MYSQL_ISOLATION = "SHOW VARIABLES WHERE variable_name IN ('innodb_snapshot_isolation', 'tx_isolation')"
_POSTGRES_MICROSECONDS = "SELECT CAST(extract(epoch FROM clock_timestamp()) * 1000000 AS bigint)"
_MYSQL_MICROSECONDS = "SELECT timestampdiff(microsecond, '1970-01-01', utc_timestamp(6))"


def check_dialect(dialect: str) -> str:
    """Validates the name that Django or SQLAlchemy gives to a database dialect."""
    if dialect not in ("sqlite", "postgresql", *MYSQL):
        raise InvalidArgument(f"records can be stored in SQLite, Postgres and MySQL, but this database is {dialect}")
    return dialect


class Records:
    """The records, accessed through one connection. ``execute`` runs a query with ``:name`` parameters."""

    def __init__(self, dialect: str, execute: Callable[[str, Values], Reply]) -> None:
        self.dialect, self.execute = check_dialect(dialect), execute

    def has_tables(self) -> bool:
        """Returns whether the schema is complete. Raises StoreFailed if the tables were dropped."""
        return self._call_bool("has_tables")

    def create_tables(self) -> None:
        """Creates the missing parts of the schema."""
        self._call("tables")

    def claim(
        self, name: Name, token: bytes, lease: float, note: str, alias: Optional[Alias], is_repeatable: bool
    ) -> Claimed:
        """Claims a record. ``token`` is 16 random bytes that make the claim idempotent. ``note`` is for operators."""
        arguments = {"token": token, "lease": _ms(lease), "note": note, "is_repeatable": is_repeatable}
        claimed = self._outcome("claim", name, alias, **arguments)
        assert claimed is not None, "a claim always has an outcome"
        return claimed

    def find(self, name: Name, token: bytes, alias: Optional[Alias]) -> Optional[Claimed]:
        """Returns the outcome that a claim would have, without writing. None means that the claim would lead."""
        return self._outcome("find", name, alias, token=token)

    def _outcome(self, operation: str, name: Name, alias: Optional[Alias], **arguments: Any) -> Optional[Claimed]:
        if alias is not None:
            arguments.update({"signpost": alias.key, "signpost_user": alias.user, "signpost_ttl": _ms(alias.ttl)})
        results = dict(self._call(operation, **name._asdict(), **arguments))
        if not results:
            return None
        outcome = results.pop("outcome")
        if outcome == b"completed":
            return StoredResponse(results["status"], results["body"], bool(results["is_by_signpost"]))
        if outcome == b"lead":
            return SqlLead(**results)
        return ExpiredLead(**results) if outcome == b"silent" else _REASONS[outcome]

    def withdraw(self, name: Name, token: bytes) -> None:
        """Undoes a claim whose reply was lost, in case the database has executed it."""
        self._call("withdraw", scope=name.scope, key=name.key, token=token)

    def renew(self, lead: SqlLead, lease: float) -> bool:
        """Extends the lease. Returns False if the lead has ended."""
        return self._call_bool("renew", **lead._asdict(), lease=_ms(lease))

    def mark(self, lead: SqlLead, verdict: Optional[Verdict] = None, ttl: Optional[float] = None) -> bool:
        """Writes the lead's marker row (its *mark*), which lets crash recovery see that the view's transaction has
        committed. Call this method at the end of that transaction.

        Returns False if another request or an operator has superseded the lead. The transaction must not commit then.
        """
        return self._call_bool(
            "mark", **lead._asdict(), **({} if verdict is None else _verdict_arguments(verdict, ttl))
        )

    def settle(self, lead: SqlLead, verdict: Verdict, ttl: Optional[float], *, has_mark: bool = True) -> bool:
        """Settles the record, or returns False if the lead has ended.

        ``ttl`` is the response's lifetime in seconds, or None for no expiry. A TTL in the verdict overrides it.
        """
        return self._call_bool("settle", **lead._asdict(), **_verdict_arguments(verdict, ttl), has_mark=has_mark)

    def release_with_summary(self, lead: SqlLead, summary: bytes, ttl: float, *, has_mark: bool) -> bool:
        """Releases the record, or returns False if the lead has ended. The next claim erases ``summary``."""
        arguments = {"summary": summary, "ttl": _ms(ttl), "has_mark": has_mark}
        return self._call_bool("release_with_summary", **lead._asdict(), **arguments)

    def last_lead(self, row: Union[Name, Alias, bytes]) -> Optional[LastLead]:
        """Reads an alias, or a record by its name or ID. Returns None if the row doesn't exist."""
        if isinstance(row, Name):
            results = self._call("last_lead", scope=row.scope, key=row.key)
        elif isinstance(row, Alias):
            results = self._call("last_lead", signpost=row.key)
        else:
            results = self._call("last_lead", id=row)
        return LastLead(**dict(results)) if results else None

    def can_update_renewed_record(self) -> bool:
        """Returns whether the view's transaction can update a record whose lease was renewed after the transaction's
        first read. That depends on the isolation level.

        Call this method only at the end of that transaction. On Postgres, the method also sets an idle timeout, so that
        the server releases the locks of a dead connection.
        """
        if self.dialect == "sqlite":
            return True
        rows = self.execute(_MYSQL_ISOLATION if self.dialect in MYSQL else _POSTGRES_ISOLATION, {})
        assert not isinstance(rows, int), "both queries return rows"
        settings = {str(value).upper().replace("-", " ") for row in rows for value in row}
        return "READ COMMITTED" in settings or self.dialect in MYSQL and "ON" not in settings

    def now(self) -> float:
        """Returns the Unix time by the database's clock, which is the only clock that all workers share."""
        if self.dialect == "sqlite":
            return clock.wall()
        rows = self.execute(_MYSQL_MICROSECONDS if self.dialect in MYSQL else _POSTGRES_MICROSECONDS, {})
        assert not isinstance(rows, int), "both queries return rows"
        return int(rows[0][0]) / 1e6

    def recover(self, expired: ExpiredLead) -> Optional[int]:
        """Resolves an expired lead from its mark. Returns IN_PROGRESS, UNKNOWN, or None if the claim can be retried."""
        return _REASONS.get(dict(self._call("recover", **expired._asdict()))["outcome"])

    def undecided(self, scope: bytes, min_age: float) -> List[Values]:
        """Returns the leads that were abandoned, or whose lease expired at least ``min_age`` seconds ago.

        Each lead has five values: ``epoch``, ``key``, ``note``, ``since`` and ``has_committed``.
        """
        results = self._call("undecided", scope=scope, quiet=_ms(min_age))
        return [dict(results[start : start + 5]) for start in range(0, len(results), 5)]

    def decide(self, epoch: int, verdict: Verdict) -> bool:
        """Settles an expired lead with an operator's decision. Returns False if the lead is no longer open."""
        return self._call_bool("decide", epoch=epoch, **_verdict_arguments(verdict, None))

    def note(self, expired: ExpiredLead) -> bytes:
        """Returns the note that the lead was claimed with."""
        return bytes(dict(self._call("note", id=expired.id))["note"])

    def completed(self, scope: bytes, suffix: bytes) -> List[bytes]:
        """Returns the keys that end with ``suffix`` and have a completed record."""
        return [key for _, key in self._call("completed", scope=scope, suffix=suffix)]

    def release(self, name: Name) -> bool:
        """Removes a completed record, and returns whether there was one."""
        return self._call_bool("release", scope=name.scope, key=name.key)

    def get_row(self, name: Name, place: bytes = b"") -> Optional[bytes]:
        """Returns the body of an auxiliary row or of a completed record, if it exists."""
        return dict(self._call("get_row", scope=name.scope, key=name.key, place=place)).get("body")

    def put_row(self, name: Name, lead: SqlLead, body: bytes, ttl: Optional[float] = None) -> None:
        """Inserts an auxiliary row, or replaces its body if it was written with the same token."""
        self._call("put_row", scope=name.scope, key=name.key, **lead._asdict(), body=body, ttl=_ms(ttl))

    def drop_answers(self, scope: bytes, in_body: bytes, key_suffix: bytes) -> int:
        """Erases each response that contains ``in_body`` or whose key ends with ``key_suffix``. Returns their count."""
        results = self._call("drop_answers", scope=scope, in_answer=in_body, in_key=key_suffix, instead=DONE.data)
        return int(dict(results)["count"])

    def purge(self) -> None:
        """Deletes a batch of expired records."""
        self._call("purge")

    def clear(self) -> None:
        """Deletes all records, for example between tests."""
        self._call("empty")

    def _call_bool(self, operation: str, **arguments: Any) -> bool:
        return bool(dict(self._call(operation, **arguments))["done"])

    def _call(self, operation: str, **arguments: Any) -> List[Tuple[str, Any]]:
        """Executes the queries of one of the C library's operations, and returns its results."""
        steps = ctypes.c_void_p()
        check(quick.steps_new(self.dialect.encode(), operation.encode(), ctypes.byref(steps)))
        try:
            for name, value in arguments.items():
                _put(steps, name.encode(), value)
            count = 0
            while check(quick.steps_next(steps, count)) == PENDING:
                reply = self.execute(quick.steps_sql(steps).decode(), dict(_values(steps)))
                # Some drivers report a row count of -1 for CREATE TABLE.
                count = max(reply, 0) if isinstance(reply, int) else len(reply)
                for row in () if isinstance(reply, int) else reply:
                    for value in row:
                        _put(steps, None, value)
            return _values(steps)
        finally:
            quick.steps_free(steps)


def _verdict_arguments(verdict: Verdict, ttl: Optional[float]) -> Values:
    if verdict.keep != KEEP:
        return {"outcome": "cancelled" if verdict.keep == NOTHING_HAPPENED else "abandoned"}
    ttl = ttl if verdict.ttl is None else verdict.ttl
    return {"outcome": "completed", "status": verdict.status, "body": verdict.data, "ttl": _ms(ttl)}


def _ms(seconds: Optional[float]) -> Optional[int]:
    return None if seconds is None else math.ceil(min(max(seconds, 0) * 1000, 1 << 62))


_NULL, _INTEGER, _BYTES = range(3)


class _Value(ctypes.Structure):
    _fields_ = (
        ("name", ctypes.c_char_p),
        ("kind", ctypes.c_int32),
        ("number", ctypes.c_int64),
        ("data", ctypes.c_void_p),
        ("len", ctypes.c_size_t),
    )


def _put(steps: ctypes.c_void_p, name: Optional[bytes], value: Any) -> None:
    if value is None or isinstance(value, int):
        check(quick.steps_put(steps, name, _NULL if value is None else _INTEGER, value or 0, None, 0))
    else:
        is_binary = isinstance(value, (bytes, bytearray, memoryview))
        # A Decimal is passed as its digits.
        data = bytes(value) if is_binary else str(value).encode("utf-8", "replace")
        check(quick.steps_put(steps, name, _BYTES, 0, data, len(data)))


def _values(steps: ctypes.c_void_p) -> List[Tuple[str, Any]]:
    """Returns the parameters of the pending query, or the results of a finished operation."""
    results: List[Tuple[str, Any]] = []
    value = _Value()
    while check(quick.steps_get(steps, len(results), ctypes.byref(value))):
        is_bytes = value.kind == _BYTES
        results.append((value.name.decode(), ctypes.string_at(value.data, value.len) if is_bytes else value.number))
    return results
