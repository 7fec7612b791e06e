"""Sessions: exactly-once inside a replicated state machine."""

from __future__ import annotations

import ctypes
import math
from ctypes import byref, c_uint64
from typing import Callable, ClassVar, Iterable, List, NamedTuple, Optional, SupportsIndex, Tuple, Union

from ._native import (
    DEFAULT,
    FOREVER,
    LEAD,
    REPLAYED,
    Bytes,
    Key,
    ResponseHandle,
    RowsHandle,
    SessionLimits,
    SessionsHandle,
    SessionStatsStruct,
    Slice,
    check,
    lib,
    quick,
    to_key,
)
from ._sessions_lock import Entry, EntryLock
from .errors import InvalidArgument, Malformed, TooLarge

Executed = Union[Bytes, Tuple[int, Bytes]]


class SessionResponse(NamedTuple):
    """What the client is told, the first time and on every retry."""

    status: int
    data: bytes
    replayed: bool
    """Whether it was executed earlier."""


class SessionStats(NamedTuple):
    sessions: int
    response_bytes: int
    """Of all responses that are kept."""
    now_ms: int
    """The log's time: the highest that a change came with."""


class SavedRows(List[Tuple[Optional[bytes], Optional[bytes]]]):
    """The rows of one ``Sessions.save``."""

    replace_all: bool = False
    """Whether they take the place of all rows that are there, which are of an earlier table: delete them first.
    Rows that are left are passed over by ``Sessions.load``, and the next save deletes them."""


class Sessions:
    """What a replicated state machine knows of its clients: which requests it has executed, and what it
    said to them. A part of the state machine: every replica applies the same log to its own.

    Nothing in it reads a clock or draws a number. ``now_ms`` is in the log's entry, put there by the
    leader; where it goes back, the table's time stands still. A client registers and sends its
    incarnation with each request, or doesn't, and sends 0: then its request number 1 registers it. With
    ``Sessions.SEQUENTIAL`` in place of the incarnation, a client's first number is any, a higher one is
    executed, and each other is a retry, which gets the response of its number or, if there is none, the latest.

    ``window`` is how many requests a client may have in progress (16; 1 to 64), ``timeout_ms`` how long a
    session lives without being used (an hour; ``math.inf``: for ever). Past ``max_sessions`` (65,536) or
    ``max_bytes`` of responses (256 MiB), sessions go whose last use is the longest ago. A response longer
    than ``max_response_len`` (1 MiB), or for which a session has no room (``max_session_bytes``, 16 MiB), is
    only remembered as executed. All replicas need the same limits; a snapshot carries them. With
    ``refuse_when_full`` no session is dropped to make room: new clients get ``Overloaded`` until one expires.

    Threads may share it. Between a ``begin`` that leads and its ``record``, all that changes the table, and
    ``snapshot``, waits in other threads, and is refused with ``InvalidArgument`` in the thread that has begun.

    ``pickle`` and ``copy.deepcopy`` copy the table through its ``snapshot``, which a forked child cannot take.
    """

    SEQUENTIAL: ClassVar[int] = FOREVER

    def __init__(
        self,
        *,
        max_sessions: Optional[int] = None,
        window: Optional[int] = None,
        timeout_ms: Union[int, float, None] = None,
        max_response_len: Optional[int] = None,
        max_session_bytes: Optional[int] = None,
        max_bytes: Optional[int] = None,
        refuse_when_full: bool = False,
    ) -> None:
        bytes_kept = max_response_len, max_session_bytes, max_bytes
        limits = _limits(max_sessions, window, timeout_ms, *bytes_kept, refuse_when_full)
        self._handle, self._turn = SessionsHandle(), EntryLock()
        check(quick.sessions_with_limits(byref(limits), self._handle._adopt()))

    @classmethod
    def restore(cls, snapshot: Bytes) -> Sessions:
        """The table that a snapshot was made of. Other bytes are a ``FormatError``."""
        data = _bytes(snapshot)
        return cls._made_by(lib.sessions_restore, data, len(data))

    @classmethod
    def _made_by(cls, function: Callable[..., int], *arguments: object) -> Sessions:
        made = cls.__new__(cls)
        made._handle, made._turn = SessionsHandle(), EntryLock()
        check(function(*arguments, made._handle._adopt()))
        return made

    def register(self, client: Key, nonce: Key, *, now_ms: int) -> int:
        """A session for this client, and its incarnation, which no other has had.

        The same nonce again is the same registration again. Another one, to be drawn at random, is another
        life of the client; what the earlier one still has under way is ``Fenced``. Only the last nonce is
        known: a late copy of an earlier registration is another life too.
        """
        name, nonce = to_key(client), to_key(nonce)
        incarnation = c_uint64()
        out = byref(incarnation)
        with self._turn:
            check(quick.sessions_register(self._at, name, len(name), nonce, len(nonce), _number(now_ms), out))
        return incarnation.value

    def apply(
        self,
        client: Key,
        incarnation: int,
        seq: int,
        fn: Callable[[], Executed],
        *,
        now_ms: int,
        ack: int = 0,
        digest: Optional[bytes] = None,
    ) -> SessionResponse:
        """Executes an entry of the log unless it was: ``fn`` gives bytes, or a status and bytes.

        ``seq`` is the client's number for the request, from 1 on; ``ack`` the lowest one whose reply it
        still wants; ``digest`` 16 bytes that tell this payload from another, such as a ``fingerprint``.

        An exception of fn passes. The request counts as executed, since the state may be half changed:
        ``record`` what it came to before any other change, or a retry gets ``TooLarge``. So it is if fn
        returns anything else, which is a ``TypeError``. ``TooLarge``: executed, now or earlier, but no response
        was kept.
        """
        entry = self._entry(client, incarnation, seq)
        try:
            replayed = self._begin(entry, client, incarnation, seq, now_ms, ack, digest)
            if replayed is not None:
                return replayed
            executed = fn()
            status, data = executed if isinstance(executed, tuple) else (0, executed)
            data = _response(data)
            self.record(client, incarnation, seq, data, status)
            return SessionResponse(status, data, False)
        except BaseException:
            self._turn.fail(entry)
            raise

    def begin(
        self,
        client: Key,
        incarnation: int,
        seq: int,
        *,
        now_ms: int,
        ack: int = 0,
        digest: Optional[bytes] = None,
    ) -> Optional[SessionResponse]:
        """What was said to a request; ``None``: execute it now, then ``record`` or ``abandon``."""
        return self._begin(
            self._entry(client, incarnation, seq), client, incarnation, seq, now_ms, ack, digest
        )

    def _entry(self, client: Key, incarnation: int, seq: int) -> Entry:
        name = to_key(client)
        return Entry(lambda: quick.sessions_abandon(self._at, name, len(name), incarnation, seq))

    def _begin(
        self,
        entry: Entry,
        client: Key,
        incarnation: int,
        seq: int,
        now_ms: int,
        ack: int,
        digest: Optional[bytes],
    ) -> Optional[SessionResponse]:
        _check_digest(digest)
        name, response = to_key(client), ResponseHandle()
        numbers = _number(incarnation), _number(seq), _number(ack)
        now, out = _number(now_ms), response._adopt()
        with self._turn:
            # Before the call: a Ctrl-C after it finds the entry here.
            before, self._turn.entry = self._turn.entry, entry
            code = quick.sessions_begin(self._at, name, len(name), *numbers, digest, now, out)
            if code != LEAD:
                self._turn.entry = before
        return None if check(code) == LEAD else SessionResponse(*response.read(), True)

    def record(self, client: Key, incarnation: int, seq: int, data: Bytes = b"", status: int = 0) -> None:
        """What the request that was begun came to: what a retry is told.

        ``TooLarge``: the response can't be kept, and a retry is told that; the entry is closed too.
        """
        name, data = to_key(client), _bytes(data)
        numbers = _number(incarnation), _number(seq), _status(status)
        try:
            check(quick.sessions_record(self._at, name, len(name), *numbers, data, len(data)))
        except TooLarge:
            self._turn.closed()
            raise
        self._turn.closed()

    def abandon(self, client: Key, incarnation: int, seq: int) -> None:
        """Closes the request that was begun without a response: its execution failed, or nobody knows how it
        ended. It is never executed again; a retry gets ``TooLarge``.
        """
        name = to_key(client)
        check(quick.sessions_abandon(self._at, name, len(name), _number(incarnation), _number(seq)))
        self._turn.closed()

    def peek(
        self, client: Key, incarnation: int, seq: int, *, digest: Optional[bytes] = None
    ) -> Optional[SessionResponse]:
        """What was said to a request, if it was executed here: for a leader, which so answers a retry
        without the log. ``None``: nothing is known of it here; propose it. Changes nothing.

        With a ``digest``, a request that was executed with another payload is a ``Conflict``, as in ``apply``.

        Where entries of the log are still to be applied here, ``Expired`` isn't certain: propose it too.
        """
        _check_digest(digest)
        name, response = to_key(client), ResponseHandle()
        numbers, out = (_number(incarnation), _number(seq)), response._adopt()
        if digest is None:
            code = quick.sessions_peek(self._at, name, len(name), *numbers, out)
        else:
            code = quick.sessions_peek_request(self._at, name, len(name), *numbers, digest, out)
        return SessionResponse(*response.read(), True) if check(code) == REPLAYED else None

    def keep_alive(self, client: Key, incarnation: int, *, now_ms: int) -> None:
        """Keeps a session from expiring."""
        name = to_key(client)
        with self._turn:
            check(quick.sessions_keep_alive(self._at, name, len(name), _number(incarnation), _number(now_ms)))

    def unregister(self, client: Key, incarnation: Optional[int] = None) -> None:
        """Ends the session of this incarnation; ``Expired`` or ``Fenced``: it has ended before.

        A client that doesn't register has no incarnation (0 is ``Malformed``): its session ends by expiring.
        Without an incarnation, whichever session the client has ends. A late copy of that entry ends the client's
        next session too.
        """
        name = to_key(client)
        with self._turn:
            if incarnation is None:
                check(quick.sessions_unregister(self._at, name, len(name)))
            else:
                number = _number(incarnation)
                check(quick.sessions_unregister_incarnation(self._at, name, len(name), number))

    def set_limits(
        self,
        *,
        max_sessions: Optional[int] = None,
        window: Optional[int] = None,
        timeout_ms: Union[int, float, None] = None,
        max_response_len: Optional[int] = None,
        max_session_bytes: Optional[int] = None,
        max_bytes: Optional[int] = None,
        refuse_when_full: bool = False,
    ) -> None:
        """Changes the limits that are given, by an entry of the log: all replicas change them at the same point.
        ``refuse_when_full`` can only be turned on. If there are too many sessions for the new limits, the table drops
        those that were used least recently.
        """
        bytes_kept = max_response_len, max_session_bytes, max_bytes
        limits = _limits(max_sessions, window, timeout_ms, *bytes_kept, refuse_when_full)
        with self._turn:
            check(quick.sessions_set_limits(self._at, byref(limits)))

    def upgrade(self) -> None:
        """Switches to incarnations that stay unique after a restore from a backup.

        In a new cluster, call this on every replica's empty table, before the first entry. If the log was started
        without that call, apply this as a log entry.
        """
        with self._turn:
            check(quick.sessions_upgrade(self._at))

    def start_clock(self) -> None:
        """Starts ``clock`` at the last timestamp in the log. Call this whenever the node becomes the leader."""
        check(quick.sessions_start_clock(self._at))

    def clock(self) -> int:
        """The time for the next entry that this leader proposes: the last time in the log, plus the time that has passed
        since ``start_clock``. No wall clock is read, so a leader whose clock is wrong expires no session.
        """
        now = c_uint64()
        check(quick.sessions_clock(self._at, byref(now)))
        return now.value

    def expire(self, now_ms: int) -> int:
        """Ends the sessions whose timeout has passed by then; how many. Every other change that has a
        time does so too; this is for times when there is none.
        """
        expired = c_uint64()
        with self._turn:
            check(quick.sessions_expire(self._at, _number(now_ms), byref(expired)))
        return expired.value

    def snapshot(self) -> bytes:
        """Returns the table as bytes. Take it between the same two log entries as the snapshot of your state.
        Replicas that applied the same log give the same bytes.
        """
        written = ResponseHandle()
        out = written._adopt()
        try:
            # Changes go on while it is written.
            check(lib.sessions_snapshot(self._at, out))
        except InvalidArgument:  # an entry is open
            with self._turn:
                check(lib.sessions_snapshot(self._at, out))
        return written.read()[1]

    def save(self) -> SavedRows:
        """What has changed since the last save, as rows for a database of your own: all the first time, and
        nothing that ``load`` gave. Each is ``(client, row)``, to be put in place of that client's row before.
        Without a client it is the table's own; without a row, the client's is to be deleted.

        They belong into the transaction that changes the state. If that doesn't commit, the table is ahead
        of the database, and must be loaded from it again.

        ``replace_all`` of the first save says that the rows there are of an earlier table.
        """
        rows = RowsHandle()
        with self._turn:
            check(lib.sessions_save(self._at, rows._adopt()))
        saved = SavedRows(rows.read())
        saved.replace_all = bool(quick.rows_replace_all(rows._pointer))
        return saved

    @classmethod
    def load(cls, table: Bytes, rows: Iterable[Bytes]) -> Sessions:
        """The table that was saved: its own row, and those of all clients, in any order. A row that is
        corrupt, missing or one too many is a ``FormatError``."""
        data, each = _bytes(table), [_bytes(row) for row in rows]
        slices = (Slice * len(each))(*(Slice(row, len(row)) for row in each))
        return cls._made_by(lib.sessions_load, data, len(data), slices, len(each))

    def stats(self) -> SessionStats:
        found = SessionStatsStruct(ctypes.sizeof(SessionStatsStruct))
        check(quick.sessions_stats(self._at, byref(found)))
        return SessionStats(found.sessions, found.response_bytes, found.now_ms)

    def __reduce_ex__(self, protocol: SupportsIndex) -> Union[str, Tuple[object, ...]]:
        # A subclass that pickles itself keeps its own format.
        bases = [base for base in type(self).__mro__ if base is not object]
        if any("__getstate__" in vars(base) or "__reduce__" in vars(base) for base in bases):
            return super().__reduce_ex__(protocol)
        # The remaining attributes belong to a subclass or to the application.
        attributes = {name: value for name, value in vars(self).items() if name not in ("_handle", "_turn")}
        return type(self).restore, (self.snapshot(),), attributes or None

    def __copy__(self) -> Sessions:
        """Returns another reference to the same table. Without this method, ``copy`` would take a snapshot."""
        shallow = type(self).__new__(type(self))
        vars(shallow).update(vars(self))
        return shallow

    def __len__(self) -> int:
        return self.stats().sessions

    def __bool__(self) -> bool:
        return True

    def __repr__(self) -> str:
        return f"<Sessions {len(self)}>"

    @property
    def _at(self) -> Optional[int]:
        return self._handle._pointer


def _limits(*limits: Union[int, float, None]) -> SessionLimits:
    """In the order of the structure's fields."""
    return SessionLimits(ctypes.sizeof(SessionLimits), *map(_limit, limits))


def _check_digest(digest: Optional[bytes]) -> None:
    if digest is not None and len(digest) != 16:
        raise Malformed(f"a digest is 16 bytes, not {len(digest)}")


def _limit(value: Union[int, float, None]) -> int:
    if value is None:
        return DEFAULT
    return FOREVER if value == math.inf else _number(value)


def _number(value: Union[int, float]) -> int:
    """ctypes would take the lowest 64 bits of any integer."""
    if not isinstance(value, int) or not 0 <= value <= FOREVER:
        raise Malformed(f"a number from 0 to 2**64 - 1, not {value!r}")
    return value


def _response(data: Bytes) -> bytes:
    """What fn returned."""
    try:
        return _bytes(data)
    except TypeError:
        kind = type(data).__name__
        raise TypeError(f"fn returns bytes, or a status and bytes, not {kind}: encode it first") from None


def _status(value: int) -> int:
    if not isinstance(value, int) or not -(2**31) <= value < 2**31:
        raise ValueError(f"a status is a number of 32 bits, not {value!r}")
    return value


def _bytes(data: Bytes) -> bytes:
    return data if type(data) is bytes else memoryview(data).tobytes()
