"""Records in an application's own database, written by the application's own connections.

Nothing here talks to a database: each method is a generator that yields queries and is sent what they return. So one
text serves every driver, with threads and with tasks: see ``run``.

| step | in which transaction | |
|-|-|-|
| ``claim`` | a short one, before the work begins | at most one caller gets a Lead |
| ``renew`` | short ones, while the work goes on | the leader lives |
| ``mark`` | each one of the work that commits | "this lead has committed", with its answer if that is known |
| ``settle`` | a short one, after the work | keeps the answer, frees the key or holds it |
| ``recover``, ``decide`` | a short one | ends a lead that has fallen silent |

The work's transaction never touches the record, which renewals change. It inserts the lead's *mark*, a row with a
unique id. A successor, or staff, insert the same row first. So one of the two fails, at every isolation level and on
every node of a cluster.

A *signpost* is a row that leads from a second name to a record. By it, a key is found that comes back under another
name: from another caller, or at a view that has moved.
"""

from __future__ import annotations

import time
from datetime import datetime, timezone
from functools import cache
from pathlib import Path
from typing import Any, Callable, Dict, Generator, List, NamedTuple, Optional, Sequence, Tuple, TypeVar, Union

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


class Signpost(NamedTuple):
    """A second name of a record."""

    key: bytes
    user: bytes
    """Who the framework has verified, or empty. Two users don't share a signpost."""
    ttl: Optional[float]


class Lead(NamedTuple):
    """The right to do the work, and to settle it."""

    id: bytes
    token: bytes
    epoch: int
    place: str = ""
    """The table's schema and a dot, since the work may change its ``search_path``."""


class Kept(NamedTuple):
    """What the work came to."""

    status: int
    data: bytes
    is_by_signpost: bool = False


class Silent(NamedTuple):
    """A lead whose lease has passed."""

    id: bytes
    epoch: int


class Undecided(NamedTuple):
    """A lead of which nobody knows whether its work took effect."""

    epoch: int
    scope: bytes
    key: bytes
    note: str
    since: datetime
    has_committed: bool


Claimed = Union[Lead, Kept, Silent, int]
"""An ``int`` is why there is none of them: the ``code`` of Timeout (it is in progress) or Mismatch."""

IN_PROGRESS, UNKNOWN, MISMATCH = Timeout.code, Unknown.code, Mismatch.code
_REASONS = {"in progress": IN_PROGRESS, "mismatch": MISMATCH}

MARKS, SIGNPOSTS = b"onceflight: marks", b"onceflight: signposts"
NOBODY = bytes(16)
"""The token of a lead that was abandoned, and of a mark that bars its lead."""
COMMITTED, FREED = 0, -1
"""The status of a mark without an answer: the work goes on, or has said that nothing happened."""
REPEATABLE, HELD = b"r", b"h"
"""The first byte of a record's checkpoint: may work that has committed nothing be done again? A note follows."""
BARRED_FOR = 30 * 24 * 3600  # seconds
NEVER_MS = 1 << 53  # as the store writes it

_LEADS = "id = :id AND token = :token AND epoch = :epoch AND state = 1"


class _Record(NamedTuple):
    state: int
    token: bytes
    epoch: int
    is_live: bool
    is_expired: bool
    is_dispensable: bool
    """An earlier release has claimed it for work that may be done again."""
    status: int
    body: bytes
    checkpoint: bytes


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

    def claim(
        self,
        name: Name,
        token: bytes,
        lease: float,
        *,
        note: str = "",
        is_repeatable: bool = False,
        signpost: Optional[Signpost] = None,
    ) -> Steps[Claimed]:
        """``token``: 16 random bytes; with the same ones, a claim may be sent again. ``note`` is for staff."""
        claimed = yield from self._claim(name, token, lease)
        if not isinstance(claimed, Lead):
            return claimed
        if signpost is not None and (first := (yield from self._follow(signpost, claimed))) is not None:
            yield self._cancel(claimed)
            return first
        checkpoint = (REPEATABLE if is_repeatable else HELD) + note.encode("utf-8", "replace")
        yield self._change(claimed, "checkpoint = :checkpoint", checkpoint=checkpoint)
        return claimed

    def withdraw(self, name: Name, token: bytes) -> Steps[None]:
        """Gives back what a claim may have got whose answer was lost."""
        found = yield from self._read(name.id)
        if found is not None and found.token == token:
            yield self._cancel(Lead(name.id, token, found.epoch))

    def renew(self, lead: Lead, lease: float) -> Steps[bool]:
        """False: the lead is over."""
        return (yield self._change(lead, f"lease_until = {self._lease_end(lease)}")) == 1

    def mark(self, lead: Lead, verdict: Optional[Verdict] = None, ttl: Optional[float] = None) -> Steps[bool]:
        """The last step of a transaction of the work. False: the lead is barred, so the transaction mustn't commit."""
        status, body, kept_for = COMMITTED, b"", None
        if verdict is not None and verdict.keep == KEEP:
            status, body, kept_for = verdict.status, verdict.data, ttl if verdict.ttl is None else verdict.ttl
        elif verdict is not None and verdict.keep == NOTHING_HAPPENED:
            status = FREED
        seconds = b"" if kept_for is None else repr(float(kept_for)).encode()
        return (yield from self._put(_mark_of(lead), lead, status, body, seconds, None))

    def settle(self, lead: Lead, verdict: Verdict, ttl: Optional[float], *, has_mark: bool = True) -> Steps[bool]:
        """False: the lead is over. ``ttl``: for how many seconds a response is kept, unless the verdict says it; None:
        for good."""
        ttl = ttl if verdict.ttl is None else verdict.ttl
        if verdict.keep == KEEP:
            changed = yield self._complete(lead, verdict.status, verdict.data, ttl)
        elif verdict.keep == NOTHING_HAPPENED:
            changed = yield self._cancel(lead)
        else:
            return (
                yield self._change(lead, f"token = :nobody, lease_until = {self._lease_end(0)}", nobody=NOBODY)
            ) == 1
        if has_mark:
            yield self._drop_mark(lead)
        return changed == 1

    def recover(self, silent: Silent) -> Steps[Optional[int]]:
        """Ends a silent lead if its mark tells how. None: claim again. Otherwise IN_PROGRESS or UNKNOWN."""
        found = yield from self._read(silent.id, self._free)
        if found is None:  # it is gone, or a view of an earlier release has its lock
            return None if (yield from self._read(silent.id)) is None else IN_PROGRESS
        if found.epoch != silent.epoch or found.state != 1 or found.is_live:
            return None
        lead = Lead(silent.id, found.token, found.epoch)
        is_repeatable = found.is_dispensable or found.checkpoint.startswith(REPEATABLE)
        mark = yield from (self._bar(lead) if is_repeatable else self._read(_mark_of(lead).id))
        if (yield from self._settle_by(mark, lead)):
            return None
        if not is_repeatable or mark is None or mark.token != NOBODY:
            return UNKNOWN
        yield self._cancel(lead)
        return None

    def undecided(self, scopes: Sequence[bytes], quiet: float) -> Steps[List[Undecided]]:
        """Those that were abandoned, or whose lease passed ``quiet`` seconds ago; the latest first. It only reads."""
        named = {f"scope_{letter}": scope for letter, scope in zip("abcdefgh", scopes)}
        rows = yield Query(
            f"""SELECT id, epoch, scope, onceflight_records.key, checkpoint, {self._since} FROM onceflight_records
            WHERE scope IN (:{", :".join(named)}) AND state = 1 AND NOT {self._is_dispensable}
                AND (token = :nobody OR NOT {self._lasts(-quiet)}) ORDER BY epoch DESC""",
            {**named, "nobody": NOBODY},
        )
        found = []
        for record, epoch, scope, key, checkpoint, since in _rows(rows):
            mark, said = (
                (yield from self._read(_mark_of(Lead(bytes(record), NOBODY, epoch)).id)),
                bytes(checkpoint or b""),
            )
            has_committed = mark is not None and mark.token != NOBODY
            if mark.status == COMMITTED if mark is not None and has_committed else not said.startswith(REPEATABLE):
                began = datetime.fromtimestamp(float(since), timezone.utc)
                note = said[1:].decode("utf-8", "replace")
                found.append(Undecided(epoch, bytes(scope), bytes(key), note, began, has_committed))
        return found

    def decide(self, epoch: int, verdict: Verdict) -> Steps[bool]:
        """Settles a silent lead for somebody who has found out what happened. False: it isn't open any more."""
        rows = yield Query(
            f"SELECT id, token FROM onceflight_records WHERE epoch = :epoch AND state = 1 AND NOT {self._lasts(0)}",
            {"epoch": epoch},
        )
        if not rows or (yield from self._read(bytes(_rows(rows)[0][0]), self._free)) is None:
            return False
        lead = Lead(*map(bytes, _rows(rows)[0]), epoch)
        mark = yield from self._bar(lead)
        if (yield from self._settle_by(mark, lead)):
            return False
        barred = f"token = :nobody, {self._expiry} = {self._expires(BARRED_FOR)}"
        values = {"id": _mark_of(lead).id, "nobody": NOBODY}
        yield Query(f"UPDATE onceflight_records SET {barred} WHERE id = :id", values)
        return (yield from self.settle(lead, verdict, None, has_mark=False))

    def drop_answers(self, scopes: Sequence[bytes], in_answer: bytes, in_key: bytes, instead: bytes) -> Steps[int]:
        """Replaces the answers that contain ``in_answer``, or whose key ends with ``in_key``. Returns how many."""
        named = {f"scope_{letter}": scope for letter, scope in zip("abcdefgh", scopes)}
        key = "onceflight_records.key"
        changed = yield Query(
            f"""UPDATE onceflight_records SET body = :instead
            WHERE scope IN (:{", :".join(named)}) AND state = 2 AND body <> :instead AND ({self._in_body} > 0
                OR substr({key}, length({key}) - {len(in_key) - 1}) = :in_key)""",
            {**named, "in_answer": in_answer, "in_key": in_key, "instead": instead},
        )
        assert isinstance(changed, int), "it has no rows"
        return changed

    def purge(self) -> Steps[None]:
        """Drops some of the records that have expired."""
        raise NotImplementedError

    def empty(self) -> Steps[None]:
        """Drops all records, as between two tests."""
        yield Query("DELETE FROM onceflight_records", {})

    def _follow(self, signpost: Signpost, lead: Lead) -> Steps[Optional[Claimed]]:
        """What has become of the record that came first. None: the lead may go on."""
        name = Name(SIGNPOSTS, signpost.key)
        while not (yield from self._put(name, lead, 0, lead.id, signpost.user, signpost.ttl)):
            post = yield from self._read(name.id)
            if post is None:
                continue
            first = None if post.body == lead.id else (yield from self._read(post.body))
            if first is not None and first.state in (1, 2) and not first.is_expired:
                if post.checkpoint and signpost.user and post.checkpoint != signpost.user:
                    return None
                if first.state == 2:
                    return Kept(first.status, first.body, is_by_signpost=True)
                return IN_PROGRESS if first.is_live else Silent(post.body, first.epoch)
            # By its token: another lead may have taken it meanwhile, also one of the record that it names.
            values = {"id": name.id, "token": post.token}
            yield Query("DELETE FROM onceflight_records WHERE id = :id AND token = :token", values)
        return None

    def _bar(self, lead: Lead) -> Steps[Optional[_Record]]:
        """Inserts a lead's mark before its work can. Returns the mark that there is then."""
        name = _mark_of(lead)
        yield from self._put(name, lead._replace(token=NOBODY), COMMITTED, b"", b"", BARRED_FOR)
        return (yield from self._read(name.id, self._current))

    def _settle_by(self, mark: Optional[_Record], lead: Lead) -> Steps[bool]:
        """Does what a leader would have done that died after its last commit."""
        if mark is None or mark.status == COMMITTED:
            return False
        ttl = float(mark.checkpoint) if mark.checkpoint else None
        yield self._cancel(lead) if mark.status == FREED else self._complete(lead, mark.status, mark.body, ttl)
        yield self._drop_mark(lead._replace(token=mark.token))
        return True

    def _put(self, name: Name, lead: Lead, status: int, body: bytes, said: bytes, ttl: Optional[float]) -> Steps[bool]:
        """Writes a completed row, unless it is there with another token."""
        values = {"id": name.id, "scope": name.scope, "key": name.key, "token": lead.token, "body": body, "said": said}
        columns, others = self._others(lead)
        changed = yield Query(
            f"""INSERT INTO {lead.place}onceflight_records{self._alias} (id, scope, {self._key}, state, token, attempt,
                status, body, checkpoint, {self._expiry}, {columns})
            VALUES (:id, :scope, :key, 2, :token, 1, {status}, :body, :said, {self._expires(ttl)}, {others})
            {self._or_update}""",
            values,
        )
        return changed == 1

    def _read(self, record: bytes, lock: str = "") -> Steps[Optional[_Record]]:
        rows = yield Query(
            f"""SELECT state, token, epoch, {self._lasts(0)}, {self._expiry} <= {self._expires(0)},
                {self._is_dispensable}, status, body, checkpoint FROM onceflight_records WHERE id = :id{lock}""",
            {"id": record},
        )
        if not rows:
            return None
        state, token, epoch, is_live, is_expired, is_dispensable, status, body, checkpoint = _rows(rows)[0]
        flags = bool(is_live), bool(is_expired), bool(is_dispensable)
        return _Record(state, bytes(token), epoch, *flags, status, bytes(body or b""), bytes(checkpoint or b""))

    def _change(self, lead: Lead, change: str, **values: Any) -> Query:
        return Query(f"UPDATE {lead.place}onceflight_records SET {change} WHERE {_LEADS}", {**_of(lead), **values})

    def _complete(self, lead: Lead, status: int, body: bytes, ttl: Optional[float]) -> Query:
        change = f"state = 2, status = {status}, body = :body, checkpoint = NULL, {self._expiry} = {self._expires(ttl)}"
        return self._change(lead, change, body=body)

    def _cancel(self, lead: Lead) -> Query:
        return Query(f"DELETE FROM {lead.place}onceflight_records WHERE {_LEADS}", _of(lead))

    def _drop_mark(self, lead: Lead) -> Query:
        values = {"id": _mark_of(lead).id, "token": lead.token}
        return Query(f"DELETE FROM {lead.place}onceflight_records WHERE id = :id AND token = :token", values)

    # What each database says in its own way

    _expiry, _key, _alias = "expires_at", "key", " AS r"
    _free, _current = " FOR UPDATE SKIP LOCKED", ""
    _is_dispensable = "(keep IS NOT NULL)"
    _in_body = "instr(body, :in_answer)"
    _or_update = """ON CONFLICT (id) DO UPDATE
        SET status = excluded.status, body = excluded.body, checkpoint = excluded.checkpoint
        WHERE r.token = excluded.token"""
    _since: str
    """When a record's work began, in seconds since 1970."""

    def _claim(self, name: Name, token: bytes, lease: float) -> Steps[Claimed]:
        raise NotImplementedError

    def _lease_end(self, seconds: float) -> str:
        return self._expires(seconds)

    def _lasts(self, seconds: float) -> str:
        """Whether a lease lasts so long from now."""
        return f"(lease_until > {self._lease_end(seconds)})"

    def _expires(self, seconds: Optional[float]) -> str:
        raise NotImplementedError

    def _others(self, lead: Lead) -> Tuple[str, str]:
        """The further columns of a row, and their values."""
        raise NotImplementedError


def _mark_of(lead: Lead) -> Name:
    return Name(MARKS, f"{lead.id.hex()} {lead.epoch}".encode())


def _of(lead: Lead) -> Values:
    return {"id": lead.id, "token": lead.token, "epoch": lead.epoch}


OLDEST_SQLITE = 3, 37


class SqliteRecords(Records):
    _expiry, _free, _since = "expires", "", "(expires - keep) / 1000"
    _is_dispensable = f"ifnull(keep < {NEVER_MS}, 0)"

    def are_complete(self) -> Steps[bool]:
        version: str = _rows((yield Query("SELECT sqlite_version()", {})))[0][0]
        if tuple(map(int, version.split("."))) < OLDEST_SQLITE:
            raise StoreFailed(f"onceflight needs SQLite 3.37 or newer, and Python has {version} here")
        names = "'onceflight_keys', 'onceflight_meta'"
        found = _rows((yield Query(f"SELECT name FROM sqlite_master WHERE name IN ({names})", {})))
        if found == [("onceflight_keys",)]:
            raise _were_dropped("DROP VIEW onceflight_keys")
        return bool(found)

    def _claim(self, name: Name, token: bytes, lease: float) -> Steps[Claimed]:
        # A replay needs no lock. A look without it can't be acted on.
        found = yield from self._look(name, token)
        if found is None:
            yield Query(_LOCK, {})
            found = yield from self._look(name, token)
        if found is not None:
            return found
        values = {
            **name._asdict(),
            "id": name.id,
            "token": token,
            "attempt": 1,
            "checkpoint": None,
            "boot": _boot(),
            "lease_until": _now() + int(lease * 1e9),
            "ends": _wall(),
            "keep": NEVER_MS,
        }
        return Lead(name.id, token, _rows((yield Query(_sqlite("lead"), values)))[0][0])

    def _look(self, name: Name, token: bytes) -> Steps[Optional[Claimed]]:
        values = {"id": name.id, "token": token, "fingerprint": name.fingerprint, "following": None, "take_over": 0}
        rows = yield Query(
            f"SELECT verdict, epoch, status, body FROM ({_sqlite('look')})",
            {**values, "boot": _boot(), "now": _now(), "wall": _wall()},
        )
        if not rows or _rows(rows)[0][0] in ("vacant", "succeed"):
            return None
        return _claimed(name, token, *_rows(rows)[0])

    def recover(self, silent: Silent) -> Steps[Optional[int]]:
        yield Query(_LOCK, {})
        return (yield from super().recover(silent))

    def purge(self) -> Steps[None]:
        yield Query(_sqlite("purge"), {"before": _wall() - 10_000, "max": 200})

    def _lease_end(self, seconds: float) -> str:
        return str(_now() + int(seconds * 1e9))

    def _lasts(self, seconds: float) -> str:
        return f"(boot = x'{_boot().hex()}' AND lease_until > {self._lease_end(seconds)})"

    def _expires(self, seconds: Optional[float]) -> str:
        return "NULL" if seconds is None else str(_wall() + int(seconds * 1000))

    def _others(self, lead: Lead) -> Tuple[str, str]:
        return "boot", "zeroblob(16)"


class ServerRecords(Records):
    """Of a database that locks single records."""

    def _claim(self, name: Name, token: bytes, lease: float) -> Steps[Claimed]:
        values = {"token": token, "lease": int(lease * 1e6), "keep": None, "take_over": False, "watch": False}
        rows = yield self._query("claim", id=name.id, **name._asdict(), **values, following=None)
        verdict, epoch, _, _, _, _, status, body, *_ = _rows(rows)[0]
        return _claimed(name, token, verdict, epoch, status, body)

    def purge(self) -> Steps[None]:
        yield self._query("purge", max=200)

    def _query(self, statement: str, **values: Any) -> Query:
        raise NotImplementedError


def _claimed(name: Name, token: bytes, verdict: str, epoch: int, status: int, body: bytes) -> Claimed:
    if verdict in ("granted", "held"):
        return Lead(name.id, token, epoch)
    if verdict == "completed":
        return Kept(status, bytes(body))
    if verdict == "unknown":
        return Silent(name.id, epoch)
    if verdict not in _REASONS:
        raise StoreFailed(f"the record of {name.key!r} is {verdict}")
    return _REASONS[verdict]


class PostgresRecords(ServerRecords):
    _since = "extract(epoch FROM created_at)"
    _in_body = "position(CAST(:in_answer AS bytea) IN body)"

    def are_complete(self) -> Steps[bool]:
        has_records, has_index, has_epochs, has_type, is_unused = _rows((yield Query(_PARTS, {})))[0]
        if has_type and not has_records and not is_unused:
            raise _were_dropped("DROP TYPE onceflight_claimed CASCADE")
        return bool(has_records and has_index and has_epochs and has_type)

    def _claim(self, name: Name, token: bytes, lease: float) -> Steps[Claimed]:
        claimed = yield from super()._claim(name, token, lease)
        if not isinstance(claimed, Lead):
            return claimed
        table = "pg_class WHERE oid = CAST('onceflight_records' AS regclass)"
        rows = yield Query(f"SELECT CAST(CAST(relnamespace AS regnamespace) AS text) FROM {table}", {})
        return claimed._replace(place=f"{_rows(rows)[0][0]}.")

    def _expires(self, seconds: Optional[float]) -> str:
        return "'infinity'" if seconds is None else f"clock_timestamp() + interval '{seconds:f} s'"

    def _others(self, lead: Lead) -> Tuple[str, str]:
        return "epoch, taken_over, lease_until, watched, created_at", f"{lead.epoch}, false, now(), false, now()"

    def _query(self, statement: str, **values: Any) -> Query:
        return Query(_postgres_text(statement, tuple(values)), values)


class MysqlRecords(ServerRecords):
    largest = 8 << 20  # MySQL takes a tenth of its redo log, 10 MB; MariaDB a packet of 16 MB, where quotes count twice
    _key, _alias, _current = "`key`", "", " FOR UPDATE"
    _since = "timestampdiff(SECOND, '1970-01-01', created_at)"
    _or_update = "ON DUPLICATE KEY UPDATE attempt = mod(attempt, 1000) + 1, " + ", ".join(
        f"{column} = IF(token = VALUES(token), VALUES({column}), {column})"
        for column in ("status", "body", "checkpoint")
    )

    def _put(self, name: Name, lead: Lead, status: int, body: bytes, said: bytes, ttl: Optional[float]) -> Steps[bool]:
        # A row that is there always changes, and so counts as two. Drivers count one that stays as it is differently.
        # A new row needs no read, which a transaction couldn't make that is older than the table.
        if (yield from super()._put(name, lead, status, body, said, ttl)):
            return True
        rows = yield Query("SELECT token FROM onceflight_records WHERE id = :id FOR UPDATE", {"id": name.id})
        return bytes(_rows(rows)[0][0]) == lead.token

    def _bar(self, lead: Lead) -> Steps[Optional[_Record]]:
        # A connection that has died without a word may hold it.
        yield Query("SELECT 1 FROM onceflight_records WHERE id = :id FOR UPDATE NOWAIT", {"id": _mark_of(lead).id})
        return (yield from super()._bar(lead))

    def _cancel(self, lead: Lead) -> Query:
        return self._change(lead, f"state = 4, checkpoint = NULL, expires_at = {self._expires(0)}")

    def _expires(self, seconds: Optional[float]) -> str:
        now = "timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6))"
        return str((1 << 63) - 1) if seconds is None else f"{now} + {int(seconds * 1e6)}"

    def _others(self, lead: Lead) -> Tuple[str, str]:
        return "epoch, taken_over, lease_until, watched, created_at", f"{lead.epoch}, false, 0, false, utc_timestamp(6)"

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
