"""One view at work, over the application's own SQLAlchemy session.

The view's session works on a connection of ours, whose transaction began before the view: each ``commit()`` of the view
releases a savepoint, and what it has committed becomes final together with its answer. So if the process dies, there
are both the order and its answer, or neither.

| the session, as the view gets it | |
|-|-|
| is idle, or has begun by itself, for a query | what it has done so far is committed. Then it works on our connection |
| is in a ``session.begin()`` | it stays there, and the answer is written there, too, if it is known by then |
| there is none, or ``atomic=False`` | its commits are final at once. The answer is stored after them |

All of this is synchronous. Asynchronous programs call it by ``AsyncSession.run_sync``.
"""

from __future__ import annotations

import logging
import sqlite3
from contextlib import closing, contextmanager
from functools import lru_cache
from threading import Lock
from typing import Any, Callable, Iterator, Optional, Set, TypeVar, Union
from weakref import WeakSet

from sqlalchemy import Connection, Engine, TextClause, event, text
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.orm import Session, SessionTransactionOrigin
from sqlalchemy.pool import ConnectionPoolEntry

from . import _cors, _late_begin
from ._http_rules import (
    HAS_BEGUN,
    HAS_WRITTEN,
    KEEP,
    MAY_HAVE_HAPPENED,
    NOT_EXECUTED,
    SHOWS_ERRORS,
    TELLS_OF_AN_ERROR,
    Answer,
    Verdict,
)
from ._once import BUSY, FREE, HELD, LONG, Asked, Lost, Once, Streaming, Turn
from ._records_in_sql import BRIEF, Lead, Records, Reply, Steps, Values, run
from ._sqlite_log import Log
from ._terms import Terms

T = TypeVar("T")

log = logging.getLogger("onceflight.sqlalchemy")

_text: Callable[[str], TextClause] = lru_cache(maxsize=64)(text)


def on(connection: Connection) -> Callable[[str, Values], Reply]:
    """What runs the records' queries there."""

    def execute(sql: str, values: Values) -> Reply:
        result = connection.execute(_text(sql), values)
        return [tuple(row) for row in result] if result.returns_rows else result.rowcount

    return execute


def _connect(engine: Engine, level: Any = None) -> Connection:
    """A connection with transactions, also of an engine in ``AUTOCOMMIT``."""
    connection, dialect = engine.connect(), engine.dialect
    if level or _commits_by_itself(connection.connection.dbapi_connection, dialect.name):
        connection.execution_options(isolation_level=level or dialect.default_isolation_level)
    return connection


def _commits_by_itself(driver: Any, dialect: str) -> bool:
    if dialect == "sqlite":
        return getattr(driver, "isolation_level", "") is None
    if hasattr(driver, "get_autocommit"):  # of MySQL, where ``autocommit`` is a method that sets it
        return bool(driver.get_autocommit())
    return bool(getattr(driver, "autocommit", False))


@contextmanager
def short_transaction(bind: Union[Engine, Connection]) -> Iterator[Callable[[str, Values], Reply]]:
    """It commits at once, unless the program has a connection in a transaction of its own, as tests have."""
    if isinstance(bind, Connection):
        with bind.begin_nested():
            yield on(bind)
    else:
        # At any higher level, MariaDB refuses a claim that meets another one.
        level = "READ COMMITTED" if bind.dialect.name in MYSQL else None
        with _connect(bind, level) as connection, connection.begin():
            yield on(connection)


MYSQL = ("mysql", "mariadb")
SAVEPOINT = "SAVEPOINT onceflight"
"""Follows a view's first commit in MySQL. To end a deadlock, the server drops a whole transaction, and the view may go
on in a new one. That lacks what the view has committed, and this."""

_made: WeakSet[Engine] = WeakSet()
_making = Lock()


def make_tables(bind: Union[Engine, Connection]) -> None:
    """Makes the tables, unless they are there."""
    engine = bind.engine
    if engine in _made:
        return
    if not _are_complete(bind):
        try:
            # In MySQL, making tables ends a transaction.
            with short_transaction(engine if engine.dialect.name in MYSQL else bind) as execute:
                _make_others_wait(engine.dialect.name, execute)
                run(Records(engine.dialect.name).tables(), execute)
        except OperationalError:
            if not _are_complete(bind):  # else another process has been quicker
                raise
    with _making:
        if engine in _made:
            return  # a second listener would disturb a connection that is with the first one
        if engine.dialect.driver in ("pysqlite", "aiosqlite"):
            _take_over_log(engine)
        _made.add(engine)


def _are_complete(bind: Union[Engine, Connection]) -> bool:
    with short_transaction(bind) as execute:
        return run(Records(bind.dialect.name).are_complete(), execute)


def _take_over_log(engine: Engine) -> None:
    file = Log()

    def is_taken(connection: Any, record: ConnectionPoolEntry, _: object) -> None:
        if not record.info.get("onceflight"):  # of one that was there before, too
            record.info["onceflight"] = True
            with closing(connection.cursor()) as cursor:
                file.take_over(cursor)

    event.listen(engine, "checkout", is_taken)
    event.listen(engine, "checkin", lambda *_: file.keep_short())


def _make_others_wait(dialect: str, execute: Callable[[str, Values], Reply]) -> None:
    if dialect in MYSQL:
        return  # several can make the same tables at once
    if dialect == "postgresql":
        execute("SELECT pg_advisory_xact_lock(7881299347898368)", {})
        return
    try:
        execute("BEGIN IMMEDIATE", {})  # Python's driver begins none for CREATE TABLE
    except OperationalError as error:
        if "within a transaction" not in str(error.orig):
            raise


def has_lock(bind: Union[Engine, Connection], only_database: bool) -> bool:
    """Whether a view's transaction locks its record from the start, which tells others that it is at work. In SQLite
    that is the whole file, so only a view has it that calls nobody else."""
    return only_database or bind.dialect.name != "sqlite"


def lease_of(bind: Union[Engine, Connection], session: Optional[Session], terms: Terms) -> float:
    """Seconds until others hear that a view's outcome isn't known, if no lock says that it is at work."""
    return BRIEF if terms.atomic and session is not None and has_lock(bind, terms.only_database) else LONG


def is_locked(error: OperationalError) -> bool:
    """Whether another transaction has SQLite's file for longer than a connection waits."""
    return "locked" in str(error.orig)


def is_away(error: BaseException) -> bool:
    """Whether there is no connection to the database."""
    if isinstance(error, DBAPIError):
        return error.connection_invalidated or error.statement is None and not isinstance(error.orig, sqlite3.Error)
    return isinstance(error, (OSError, PoolTimeout))


class Work:
    """It is the `Keeper` of its request."""

    error: Optional[BaseException] = None
    """What the view has raised."""
    came_back = False
    """The answer shows the form again, with its errors."""
    said: Set[str]
    """The categories of the messages that the customer gets with the answer."""

    def __init__(self, once: Once, asked: Asked, bind: Union[Engine, Connection], session: Optional[Session]) -> None:
        if asked.only_database and session is None:
            raise RuntimeError(
                "@once(only_database=True) undoes what a view writes that fails. It needs the view's session, and can't"
                " be together with atomic=False"
            )
        self.once, self.asked, self.bind, self.session = once, asked, bind, session
        self._lead: Optional[Lead] = None
        self._connection: Optional[Connection] = None  # in the transaction that the view works in
        self.most, self.finish_within = once.max_response, once.finish_within
        self._answer: Optional[Answer] = None
        self._is_whole, self._signs = True, 0
        self._streaming: Optional[Streaming] = None
        self._is_joined = False  # the transaction is the application's
        self._has_changes = False
        self._has_committed = session is None  # as far as we know
        self._has_savepoint = False
        self.said = set()

    # Who does the work?

    def take(self, turn: Turn) -> None:
        """Takes a turn of ``once.turns``, in a transaction of its own."""
        try:
            make_tables(self.bind)
            with short_transaction(self.bind) as execute:
                turn.take(execute)
        except Exception as error:
            if is_away(error):
                log.error("%s is refused, because the database is away: %s", self.what, error)
                turn.result, turn.pause = self.refuse(BUSY), 0
            elif isinstance(error, OperationalError) and is_locked(error):
                turn.put_off()
            else:
                raise

    def start(self, lead: Lead) -> Optional[Answer]:
        """Begins the view's transaction. An answer: the view mustn't run."""
        self._lead = lead
        if self.asked.only_waits:  # for an answer that will never come
            self._settle_apart(FREE)
            return self.refuse(NOT_EXECUTED)
        if self.session is None:
            return None
        try:
            if self._is_in_own_transaction(self.session):
                self._join(self.session)
            else:
                self._lend(self.session)
        except BaseException as error:
            with self._unless_away():
                try:
                    self._roll_back()
                finally:
                    self._settle_apart(FREE)  # nothing has happened yet
            if isinstance(error, Lost) or is_away(error) or isinstance(error, OperationalError) and is_locked(error):
                return self.refuse(BUSY)
            raise
        return None

    def refuse(self, reason: int) -> Answer:
        return self.once.refuse(reason, self.asked)

    # How it ends

    @property
    def awaits_commit(self) -> bool:
        """Whether the view has left changes that its session is still to commit."""
        session = self.session
        if session is None or self._is_joined:
            return session is not None and session.in_transaction()
        return self._has_changes or bool(session.new or session.dirty or session.deleted)

    def note(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> None:
        """Takes the view's answer, for a commit that comes before ``settle``."""
        self._answer, self._is_whole, self._signs = answer, is_whole, signs

    def begin(self, head: Answer) -> Answer:
        """What the view has committed becomes final now. If a commit is still to come, the answer waits for that."""
        self.note(head, is_whole=False, signs=HAS_BEGUN)
        verdict = self._judge()
        self._answer = None  # no commit may store half of it
        if verdict.keep != KEEP:
            return self.settle(head, is_whole=False)
        if not self.awaits_commit:
            assert self._lead is not None, "it leads"
            self._streaming = Streaming(self.once, self.asked, self._lead)
            if self.session is not None and not self._is_joined:
                self._commit_quietly(self.session, expires=False)  # a rollback would expire what the stream reads
            if not self._end(verdict, self._streaming.go_on):
                raise RuntimeError("another request has taken over")
            self.asked = self._streaming.asked
            if self.session is not None:
                self._watch(self.session, event.listen)  # the stream may write, too
        return head.telling(verdict.told)

    @property
    def is_due(self) -> bool:
        has_the_file = self._has_changes and self.bind.dialect.name == "sqlite"  # a renewal would wait for it
        return self._lead is not None and self._streaming is not None and self._streaming.is_due and not has_the_file

    def go_on(self) -> None:
        assert self._streaming is not None, "it is due"
        with self._unless_away():
            self._apart(self._streaming.go_on)

    def settle(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> Answer:
        self.note(answer, is_whole=is_whole, signs=signs)
        verdict = self._judge()
        if self._finish(verdict):
            return answer.telling(verdict.told)
        if not is_whole:
            raise RuntimeError("another request has taken over")
        return _cors.granted(self.refuse(BUSY), answer.headers)

    def fail(self, error: BaseException) -> None:
        self.error = self.error or error
        self._finish(self._judge())

    def _judge(self) -> Verdict:
        # Usually a view with such a message redirects to the form, where the customer tries another card.
        tells_of_an_error = bool(self.said & {"error", "danger"}) and "success" not in self.said
        signs = self._signs | SHOWS_ERRORS * self.came_back | TELLS_OF_AN_ERROR * tells_of_an_error
        signs |= HAS_WRITTEN * self._has_committed
        return self.once.judge(self.asked, self._answer, is_whole=self._is_whole, signs=signs, error=self.error)

    def _finish(self, verdict: Verdict) -> bool:
        """Commits what the view has committed, and its answer. False: another request has taken over."""
        lead = self._lead
        if lead is None:
            return True
        if self.asked.has_committed and self.session is not None:
            self._watch(self.session, event.remove)
        if verdict.fault is not None:
            log.warning("%s: %s", self.what, verdict.fault)
        if verdict.keep == MAY_HAVE_HAPPENED:
            log.error("%s: it isn't known whether this took effect", self.what)
        try:
            return self._end(verdict, lambda: self.once.settle(self.asked, lead, verdict))
        finally:
            self._lead = None

    def _end(self, verdict: Verdict, steps: Callable[[], Steps[bool]]) -> bool:
        """Ends the view's transaction with these steps."""
        if verdict.undoes:
            self._roll_back()
        connection = self._connection
        if connection is None or self._is_joined:
            self._let_go()
            if not self._apart(steps):
                log.error("%s: the answer isn't kept, because the view took too long", self.what)
            return True
        try:
            self._take_back()
            if self._has_savepoint and verdict.keep == KEEP:
                connection.exec_driver_sql(f"RELEASE {SAVEPOINT}")  # fails if what the view has committed is gone
            if not run(steps(), on(connection)):
                raise Lost
            self._commit(connection)
        except Lost:
            self._roll_back()
            log.error("%s: another request has taken over, so this one was rolled back", self.what)
            return False
        except BaseException:
            # Nobody knows whether it was committed. If it was, this changes nothing.
            self._roll_back()
            self._settle_apart(HELD)
            raise
        return True

    @contextmanager
    def _unless_away(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if not is_away(error):
                raise
            log.error("%s: the database is away: %s", self.what, error)

    @property
    def what(self) -> str:
        return self.asked.name.key.decode("utf-8", "replace").split("\n")[-1]

    def _settle_apart(self, verdict: Verdict) -> None:
        lead, self._lead = self._lead, None
        assert lead is not None, "it is settled once"
        self._apart(lambda: self.once.settle(self.asked, lead, verdict))

    def _apart(self, steps: Callable[[], Steps[bool]]) -> bool:
        for _ in range(3):
            try:
                with short_transaction(self.bind) as execute:
                    return run(steps(), execute)
            except OperationalError as error:
                if not is_locked(error):
                    raise
        log.error("%s: the database was locked, so the key is held", self.what)
        return True

    # The session on our connection

    def _lend(self, session: Session) -> None:
        self._commit_quietly(session, expires=not self.bind.dialect.is_async)  # where a view couldn't load it again
        bind = self.bind
        begins_late = not has_lock(bind, self.asked.only_database)
        if isinstance(bind, Connection):
            bind.begin_nested()
            self._connection = connection = bind
        else:
            self._connection = connection = _late_begin.connect(bind) if begins_late else _connect(bind)
            connection.begin()
        if not begins_late:
            self._start(connection)
        choose, self._mode = session.get_bind, session.join_transaction_mode

        def get_bind(*arguments: Any, **names: Any) -> Union[Engine, Connection]:
            chosen = choose(*arguments, **names)
            return connection if chosen is bind else chosen

        session.__dict__["get_bind"] = get_bind
        session.join_transaction_mode = "create_savepoint"
        self._watch(session, event.listen)

    @staticmethod
    def _commit_quietly(session: Session, *, expires: bool) -> None:
        chosen = session.expire_on_commit
        session.expire_on_commit = chosen and expires
        try:
            session.commit()
        finally:
            session.expire_on_commit = chosen

    def _take_back(self) -> None:
        """What the view hasn't committed is gone, as without us."""
        session = self.session
        if session is not None and "get_bind" in session.__dict__:
            self._watch(session, event.remove)
            try:
                session.rollback()
            finally:
                del session.__dict__["get_bind"]
                session.join_transaction_mode = self._mode

    def _watch(self, session: Session, call: Callable[[Any, str, Callable[..., None]], object]) -> None:
        call(session, "after_commit", self._is_committed)
        call(session, "after_rollback", self._is_rolled_back)
        call(session, "after_flush", self._has_written)
        call(session, "do_orm_execute", self._may_have_written)

    def _is_committed(self, session: Session) -> None:
        if session.in_nested_transaction():  # the view has only released a savepoint
            return
        if self.bind.dialect.name in MYSQL and not self._has_savepoint and self._connection is not None:
            self._connection.exec_driver_sql(SAVEPOINT)
            self._has_savepoint = True
        self._has_committed, self._has_changes = self._has_committed or self._has_changes, False

    def _is_rolled_back(self, session: Session) -> None:
        self._has_changes = self._has_changes and session.in_nested_transaction()

    def _has_written(self, session: Session, context: object) -> None:
        self._has_changes = True

    def _may_have_written(self, state: Any) -> None:
        self._has_changes = self._has_changes or not state.is_select

    def _start(self, connection: Connection) -> None:
        assert self._lead is not None, "it leads"
        if not run(self.once.records.start(self._lead), on(connection)):
            raise Lost

    def _commit(self, connection: Connection) -> None:
        transaction = connection.get_nested_transaction() or connection.get_transaction()
        assert transaction is not None, "it began one"
        transaction.commit()
        self._close()

    def _roll_back(self) -> None:
        self._take_back()
        connection = self._connection
        if connection is None or self._is_joined:
            return
        transaction = connection.get_nested_transaction() or connection.get_transaction()
        if transaction is not None:
            transaction.rollback()
        self._close()

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None and connection is not self.bind:
            connection.close()

    # The session in a transaction of the application's

    @staticmethod
    def _is_in_own_transaction(session: Session) -> bool:
        transaction = session.get_transaction()
        return transaction is not None and transaction.origin is not SessionTransactionOrigin.AUTOBEGIN

    def _join(self, session: Session) -> None:
        self._connection, self._is_joined = session.connection(), True
        if has_lock(self.bind, self.asked.only_database):
            self._start(self._connection)
        event.listen(session, "before_commit", self._write_answer)

    def _write_answer(self, session: Session) -> None:
        if self._lead is not None and self._answer is not None and self.error is None:
            lead, self._lead = self._lead, None
            if not run(self.once.settle(self.asked, lead, self._judge()), on(session.connection())):
                raise Lost

    def _let_go(self) -> None:
        if self._is_joined and self.session is not None:
            event.remove(self.session, "before_commit", self._write_answer)
            self.session.rollback()  # unless it was committed; it has the record's lock
            self._is_joined, self._connection = False, None
