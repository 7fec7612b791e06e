"""Records in an application's own database, written by the application's own connections.

Nothing here talks to a database: each method is a generator that yields queries and is sent what they return. So one
text serves every driver, with threads and with tasks: see ``run``.

| step | in which transaction | |
|-|-|-|
| ``look`` | none | says what can be said without a lock |
| ``claim`` | a short one, committed before the work begins | at most one caller gets a Lead |
| ``start`` | the work's, first | locks the record, or in SQLite the file |
| ``settle`` | the work's, last | the result commits with the work's rows, or neither does |
| ``settle`` | a short one, after a rollback | frees the key or holds it |
| ``go_on`` | the work's, last; then short ones | the rows commit, and a stream's answer comes later |

Only a stream renews its lease. While the work goes on, its transaction has the lock, and the database gives that up
when the process dies. A claimant that finds an old claim without a lock knows that its work has ended without a result.
The lease only covers the moment between ``claim`` and ``start``, or all of the work if that has no transaction.
"""

from __future__ import annotations

import os
import time
from functools import cache
from pathlib import Path
from typing import Any, Callable, Dict, Generator, List, NamedTuple, Optional, Tuple, TypeVar, Union

from ._http_rules import KEEP, NOTHING_HAPPENED, Verdict
from .errors import InvalidArgument, Mismatch, StoreFailed, Timeout, Unknown
from .fingerprint import fingerprint
from .statements import sql

T = TypeVar("T")

Values = Dict[str, Any]
Reply = Union[int, List[Tuple[Any, ...]]]
"""The rows of a query that has any, or else how many rows it changed."""


class Query(NamedTuple):
    sql: str
    """Its parameters are written ``:name``."""
    values: Values


Steps = Generator[Query, Reply, T]


def run(steps: Steps[T], execute: Callable[[str, Values], Reply]) -> T:
    """Has ``execute`` run the queries, each on the same connection."""
    try:
        query = next(steps)
        while True:
            query = steps.send(execute(*query))
    except StopIteration as end:
        result: T = end.value
        return result


class Name(NamedTuple):
    """Which record."""

    scope: bytes
    key: bytes
    fingerprint: Optional[bytes] = None
    """What tells payloads apart. None: they don't count."""

    @property
    def id(self) -> bytes:
        return fingerprint(self.scope, self.key)


class Lead(NamedTuple):
    """The right to do the work, and to settle it."""

    id: bytes
    token: bytes
    epoch: int


class Kept(NamedTuple):
    """What the work came to."""

    status: int
    data: bytes


Claimed = Union[Lead, Kept, int]
"""An ``int`` is why there is neither: the ``code`` of Timeout (it is in progress), Unknown or Mismatch."""

IN_PROGRESS, UNKNOWN, MISMATCH = Timeout.code, Unknown.code, Mismatch.code
_REASONS = {"in progress": IN_PROGRESS, "unknown": UNKNOWN, "mismatch": MISMATCH}

BRIEF = 5.0
"""Seconds between a claim and the start of its transaction, at most."""
QUIET = 60
"""Seconds after its lease from which on work counts as lost, if it hasn't said so. It may still be going on."""
NEVER_MS = 1 << 53  # as the store writes it
DAY = 24 * 3600  # that lost work is remembered which may be done again; any other is, until somebody decides


class Records:
    """The records of one database. ``dialect``: ``sqlite``, ``postgresql``, ``mysql`` or ``mariadb``, as Django and
    SQLAlchemy call them."""

    def __new__(cls, dialect: str) -> Records:
        kinds = {
            "sqlite": SqliteRecords,
            "postgresql": PostgresRecords,
            "postgres": PostgresRecords,
            "mysql": MysqlRecords,
            "mariadb": MysqlRecords,
        }
        if dialect not in kinds:
            raise InvalidArgument(f"records can be kept in SQLite, Postgres and MySQL, and this database is {dialect}")
        return super().__new__(kinds[dialect])

    def __init__(self, dialect: str) -> None:
        self.dialect = dialect

    largest = 1 << 30
    """Bytes of a response that a server takes, as it is by default."""

    def are_complete(self) -> Steps[bool]:
        """Whether the tables are there, with all that belongs to them. Raises StoreFailed if they were dropped."""
        raise NotImplementedError

    def tables(self) -> Steps[None]:
        """Makes what is missing of the tables. For a migration."""
        if not (yield from self.are_complete()):
            for statement in _statements(sql(f"{self.dialect}:", "schema")):
                yield Query(statement, {})

    def look(self, name: Name) -> Steps[Optional[Claimed]]:
        """None and Unknown: only a claim can tell."""
        raise NotImplementedError

    def claim(self, name: Name, *, lease: float = BRIEF, takes_over: bool = False) -> Steps[Claimed]:
        """``takes_over``: work that was lost may be done again."""
        raise NotImplementedError

    def start(self, lead: Lead) -> Steps[bool]:
        """False: the lead is over, and the work mustn't begin."""
        raise NotImplementedError

    def settle(self, lead: Lead, verdict: Verdict, ttl: Optional[float]) -> Steps[bool]:
        """False: somebody else has taken over, so the work has to be rolled back. ``ttl``: for how many seconds a
        response is kept, unless the verdict says it; None: for good."""
        ttl = ttl if verdict.ttl is None else verdict.ttl
        if verdict.keep == KEEP:
            changed = yield self._complete(lead, verdict, ttl)
        elif verdict.keep == NOTHING_HAPPENED:
            changed = yield self._cancel(lead)
        else:
            changed = yield self._abandon(lead)
        return (changed if isinstance(changed, int) else len(changed)) == 1

    def go_on(self, lead: Lead, lease: float) -> Steps[bool]:
        """Renews the lease. The work may have committed, so from now on nobody takes over. False: somebody has."""
        changed = yield Query(f"UPDATE onceflight_records SET {self._going_on(lease)} WHERE {_LEADS}", lead._asdict())
        return changed == 1

    def _going_on(self, lease: float) -> str:
        raise NotImplementedError

    def purge(self) -> Query:
        """Drops some of the records that have expired."""
        raise NotImplementedError

    lost: str
    """The condition for records of which nobody knows whether their work took effect. Work that may be done again isn't
    among them, nor what may still be going on."""
    since: str
    """The time at which a record's work began."""

    def decide(self, epoch: int, verdict: Verdict) -> Steps[bool]:
        """Settles a lost record for somebody who has found out what happened. False: it isn't lost any more."""
        rows = yield Query(
            f"SELECT id, token FROM onceflight_records WHERE epoch = :epoch AND state = 1{self._free}", {"epoch": epoch}
        )
        if not rows:
            return False
        record, token = _rows(rows)[0]
        return (yield from self.settle(Lead(bytes(record), bytes(token), epoch), verdict, None))

    _free: str
    """What leaves out a record that is locked."""

    def _complete(self, lead: Lead, verdict: Verdict, ttl: Optional[float]) -> Query:
        raise NotImplementedError

    def _cancel(self, lead: Lead) -> Query:
        raise NotImplementedError

    def _abandon(self, lead: Lead) -> Query:
        raise NotImplementedError


OLDEST_SQLITE = 3, 37

_LEADS = "id = :id AND token = :token AND epoch = :epoch AND state = 1"
HELD = f"SELECT epoch FROM onceflight_records WHERE {_LEADS}"


class SqliteRecords(Records):
    since = "datetime((expires - keep) / 1000, 'unixepoch')"
    _free = ""

    @property
    def lost(self) -> str:  # type: ignore[override]
        return f"state = 1 AND keep >= {NEVER_MS} AND lease_until < {_now() - int(QUIET * 1e9)}"

    def are_complete(self) -> Steps[bool]:
        version: str = _rows((yield Query("SELECT sqlite_version()", {})))[0][0]
        if tuple(map(int, version.split("."))) < OLDEST_SQLITE:
            raise StoreFailed(f"onceflight needs SQLite 3.37 or newer, and Python has {version} here")
        names = "'onceflight_keys', 'onceflight_meta'"
        found = _rows((yield Query(f"SELECT name FROM sqlite_master WHERE name IN ({names})", {})))
        if found == [("onceflight_keys",)]:
            raise _were_dropped("DROP VIEW onceflight_keys")
        return bool(found)

    def look(self, name: Name) -> Steps[Optional[Claimed]]:
        claimed = yield from self._look(name, b"\0" * 16, False)
        return None if isinstance(claimed, tuple) and not isinstance(claimed, Kept) else claimed

    def claim(self, name: Name, *, lease: float = BRIEF, takes_over: bool = False) -> Steps[Claimed]:
        # With the lock, nobody else works in a transaction. A look without it couldn't be acted on.
        yield Query(_LOCK, {})
        token = os.urandom(16)
        is_held = takes_over and (yield Query(_KEPT_FOR_GOOD, {"id": name.id}))
        found = yield from self._look(name, token, takes_over and not is_held)
        if not isinstance(found, tuple) or isinstance(found, Kept):
            return found
        attempt, checkpoint = found
        now, wall = _now(), _wall()
        rows = yield Query(
            _sqlite("lead"),
            {
                "id": name.id,
                "scope": name.scope,
                "key": name.key,
                "fingerprint": name.fingerprint,
                "token": token,
                "attempt": attempt,
                "checkpoint": checkpoint,
                "boot": _boot(),
                "lease_until": now + int(lease * 1e9),
                "ends": wall + int(lease * 1000),
                "keep": DAY * 1000 if takes_over else NEVER_MS,
            },
        )
        return Lead(name.id, token, _rows(rows)[0][0])

    def _look(self, name: Name, token: bytes, takes_over: bool) -> Steps[Any]:
        """As a claim, but a lead is only the attempt and the checkpoint that it would have."""
        rows = yield Query(
            f"SELECT verdict, status, body, attempt, checkpoint FROM ({_sqlite('look')})",
            {
                "id": name.id,
                "token": token,
                "fingerprint": name.fingerprint,
                "following": None,
                "take_over": int(takes_over),
                "boot": _boot(),
                "now": _now(),
                "wall": _wall(),
            },
        )
        if not rows:
            return 1, None
        verdict, status, body, attempt, checkpoint = _rows(rows)[0]
        if verdict == "completed":
            return Kept(status, bytes(body))
        if verdict in _REASONS:
            return _REASONS[verdict]
        return (attempt + 1, checkpoint) if verdict == "succeed" else (1, None)

    def start(self, lead: Lead) -> Steps[bool]:
        yield Query(_LOCK, {})
        rows = yield Query(HELD, lead._asdict())
        return bool(rows)

    def _going_on(self, lease: float) -> str:
        until, expires = _now() + int(lease * 1e9), _wall() + int(lease * 1000) + NEVER_MS
        return f"lease_until = {until}, keep = {NEVER_MS}, expires = {expires}"

    def purge(self) -> Query:
        return Query(_sqlite("purge"), {"before": _wall() - 10_000, "max": 200})

    def _complete(self, lead: Lead, verdict: Verdict, ttl: Optional[float]) -> Query:
        expires = None if ttl is None else _wall() + int(ttl * 1000)
        values = {**lead._asdict(), "status": verdict.status, "body": verdict.data, "expires": expires}
        return Query(_sqlite("complete"), values)

    def _cancel(self, lead: Lead) -> Query:
        return Query(_sqlite("cancel"), lead._asdict())

    def _abandon(self, lead: Lead) -> Query:
        return Query(_sqlite("abandon"), lead._asdict())


class ServerRecords(Records):
    """Of a database that locks single records."""

    since = "created_at"
    _free = " FOR UPDATE SKIP LOCKED"
    _held: str
    """Locks a record for a view's transaction."""

    def look(self, name: Name) -> Steps[Optional[Claimed]]:
        return None  # a claim waits for nobody
        yield

    def claim(self, name: Name, *, lease: float = BRIEF, takes_over: bool = False) -> Steps[Claimed]:
        token = os.urandom(16)
        found = yield from self._claim(name, token, lease, False, takes_over)
        if found != UNKNOWN:
            return found
        # Its lease is over. If a transaction has the record, the work goes on.
        rows = yield Query(
            "SELECT keep IS NULL FROM onceflight_records WHERE id = :id FOR UPDATE SKIP LOCKED", {"id": name.id}
        )
        if not rows:
            return IN_PROGRESS
        is_held = _rows(rows)[0][0]
        return (yield from self._claim(name, token, lease, takes_over and not is_held, takes_over))

    def _claim(self, name: Name, token: bytes, lease: float, takes_over: bool, may_be_lost: bool) -> Steps[Claimed]:
        rows = yield self._query(
            "claim",
            id=name.id,
            scope=name.scope,
            key=name.key,
            fingerprint=name.fingerprint,
            token=token,
            lease=int(lease * 1e6),
            keep=DAY * 1_000_000 if may_be_lost else None,
            take_over=takes_over,
            watch=False,
            following=None,
        )
        verdict, epoch, _, _, _, _, status, body, *_ = _rows(rows)[0]
        if verdict == "granted":
            return Lead(name.id, token, epoch)
        if verdict == "completed":
            return Kept(status, bytes(body))
        if verdict not in _REASONS:
            raise StoreFailed(f"the record of {name.key!r} is {verdict}")
        return _REASONS[verdict]

    def start(self, lead: Lead) -> Steps[bool]:
        rows = yield Query(self._held, lead._asdict())
        return bool(rows)

    def purge(self) -> Query:
        return self._query("purge", max=200)

    def _complete(self, lead: Lead, verdict: Verdict, ttl: Optional[float]) -> Query:
        kept_for = None if ttl is None else int(ttl * 1e6)
        return self._query("complete", **lead._asdict(), status=verdict.status, body=verdict.data, ttl=kept_for)

    def _cancel(self, lead: Lead) -> Query:
        return self._query("release", **lead._asdict(), successor=False, keep=0)

    def _abandon(self, lead: Lead) -> Query:
        return self._query("abandon", **lead._asdict())

    def _query(self, statement: str, **values: Any) -> Query:
        raise NotImplementedError


class PostgresRecords(ServerRecords):
    _held = f"{HELD} FOR NO KEY UPDATE"
    lost = f"""state = 1 AND keep IS NULL
        AND (token = decode(repeat('00', 16), 'hex') OR lease_until < now() - interval '{QUIET} s')"""

    def are_complete(self) -> Steps[bool]:
        has_records, has_index, has_epochs, has_type, is_unused = _rows((yield Query(_PARTS, {})))[0]
        if has_type and not has_records and not is_unused:
            raise _were_dropped("DROP TYPE onceflight_claimed CASCADE")
        return bool(has_records and has_index and has_epochs and has_type)

    def _going_on(self, lease: float) -> str:
        return f"lease_until = clock_timestamp() + interval '{lease} s', keep = NULL, expires_at = 'infinity'"

    def _query(self, statement: str, **values: Any) -> Query:
        return Query(_postgres_text(statement, tuple(values)), values)


class MysqlRecords(ServerRecords):
    largest = 8 << 20  # MySQL takes a tenth of its redo log, 10 MB; MariaDB a packet of 16 MB, where quotes count twice
    _held = f"{HELD} FOR UPDATE"
    _time = "timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6))"
    lost = f"""state = 1 AND keep IS NULL AND (token = repeat(x'00', 16)
        OR lease_until < {_time} - {QUIET * 1_000_000})"""

    def _going_on(self, lease: float) -> str:
        return f"lease_until = {self._time} + {int(lease * 1e6)}, keep = NULL, expires_at = {(1 << 63) - 1}"

    def are_complete(self) -> Steps[bool]:
        # The procedure is made last, so it is looked for first.
        revision = yield from self._revision()
        records = "information_schema.tables WHERE table_schema = database() AND table_name = 'onceflight_records'"
        has_records = _rows((yield Query(f"SELECT count(*) FROM {records}", {})))[0][0]
        if revision is not None and not has_records:
            raise _were_dropped("DROP PROCEDURE onceflight_claim")
        return revision is not None and revision >= _mysql_revision()

    def tables(self) -> Steps[None]:
        if (yield from self.are_complete()):
            return
        is_old = (yield from self._revision()) is not None
        *tables, procedure = _statements(sql("mysql:", "schema"))
        for statement in tables:  # first: who may not make them leaves the old procedure to those that use it
            yield Query(statement, {})
        if is_old:
            yield Query("DROP PROCEDURE IF EXISTS onceflight_claim", {})
        yield Query(procedure, {})

    def _revision(self) -> Steps[Optional[int]]:
        """That of the procedure's text."""
        routines = "information_schema.routines WHERE routine_schema = database() AND routine_name = 'onceflight_claim'"
        rows = _rows((yield Query(f"SELECT CAST(routine_comment AS signed) FROM {routines}", {})))
        return rows[0][0] if rows else None

    def _query(self, statement: str, **values: Any) -> Query:
        return Query(_mysql_text(statement), values)


_PARTS = """
    SELECT records IS NOT NULL,
        EXISTS (SELECT FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attname = 'id'
            WHERE indrelid = records AND indisunique AND indisvalid AND indpred IS NULL
                AND CAST(indkey AS text) = CAST(attnum AS text)),
        epochs IS NOT NULL, to_regtype(here || 'claimed') IS NOT NULL,
        epochs IS NOT NULL AND pg_sequence_last_value(epochs) IS NULL
    FROM (SELECT quote_ident(current_schema()) || '.onceflight_' AS here) AS place,
        LATERAL (SELECT to_regclass(here || 'records') AS records, to_regclass(here || 'epochs') AS epochs) AS found"""
"""What there is in the first schema, as the store looks for it. Not in another one of the ``search_path``: its orders
may have the same numbers."""

_KEPT_FOR_GOOD = f"SELECT 1 FROM onceflight_records WHERE id = :id AND state = 1 AND keep >= {NEVER_MS}"
"""Finds a lead of SQLite that nobody may take over."""

_LOCK = "UPDATE onceflight_meta SET value = value WHERE 0"
"""Changes nothing, and takes SQLite's write lock."""


def _were_dropped(way_out: str) -> StoreFailed:
    return StoreFailed(
        "the tables of onceflight were dropped, perhaps by a migration, and with them all keys: an order could"
        f" be paid again. Restore them from a backup. To begin without them, run {way_out}"
    )


@cache
def _sqlite(statement: str) -> str:
    return sql("sqlite:", statement)


@cache
def _postgres_text(statement: str, names: Tuple[str, ...]) -> str:
    """The text with names in place of numbers, and without comments."""
    lines = [line for line in sql("postgres:", statement).split("\n") if not line.lstrip().startswith("--")]
    text = "\n".join(lines)
    for number in range(len(names), 0, -1):
        name = names[number - 1]
        for kind in ("bytea", "bigint", "boolean", "integer"):
            text = text.replace(f"${number}::{kind}", f"CAST(:{name} AS {kind})")
    return text


@cache
def _mysql_revision() -> int:
    """That of the procedure's text, which stands in its comment. An older one is replaced."""
    _, comment = sql("mysql:", "schema").split("COMMENT '")
    return int(comment.split("'")[0])


@cache
def _mysql_text(statement: str) -> str:
    """The text without comments. Our claims wait for nobody, while those that are a part of a transaction do."""
    text = "\n".join(line for line in sql("mysql:", statement).split("\n") if not line.startswith("--"))
    return text.replace(":following, 0)", ":following, NULL)")


def _rows(reply: Reply) -> List[Tuple[Any, ...]]:
    assert not isinstance(reply, int), "the query has rows"
    return reply


def _statements(script: str) -> List[str]:
    """Splits a script. A trigger, or a function between two ``$onceflight$``, is one statement."""
    found, lines = [], []
    for line in script.split("\n"):
        if not line.strip() or line.startswith("--"):
            continue
        lines.append(line)
        text = "\n".join(lines)
        is_inside = text.count("$onceflight$") % 2 == 1 or "CREATE TRIGGER" in text and not line.startswith("END")
        if line.split("--")[0].rstrip().endswith(";") and not is_inside:
            found.append(text.rstrip().rstrip(";"))
            lines = []
    return found


def _wall() -> int:
    return int(time.time() * 1000)


def _now() -> int:
    """On the clock of leases, which nobody sets."""
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.monotonic_ns() if clock is None else time.clock_gettime_ns(clock)


@cache
def _boot() -> bytes:
    try:
        return bytes.fromhex(Path("/proc/sys/kernel/random/boot_id").read_text().replace("-", ""))
    except OSError:
        return b"\0" * 16
