"""A view's own SQLAlchemy session. It keeps its connection, its transaction and its locks.

Before each commit that has written, the lead's mark is inserted there. With ``atomic=True`` or ``only_database=True``,
the view's commits also wait for its answer: each one only moves a savepoint.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Callable, List, Optional, Tuple

from sqlalchemy import (
    Connection,
    GenerativeSelect,
    ReleaseSavepointClause,
    RollbackToSavepointClause,
    SavepointClause,
    event,
)
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin

from ..application import BUSY, Asked, Lost, Once
from ..terms import Terms
from ..work import Work, is_contention
from .database import (
    MYSQL,
    SqlalchemyDatabase,
    commits_by_itself,
    has_sqlites_lock,
    holds_sqlite,
    is_away,
    on,
    rows_changed,
    unseen,
)
from .late_begin import LateBegin

SAVEPOINTS = SavepointClause, ReleaseSavepointClause, RollbackToSavepointClause
GUARD = "SAVEPOINT onceflight"
"""Follows the first commit that waits. To end a deadlock, MySQL drops a whole transaction, and the view may go on in a
new one. That lacks what the view has committed, and this."""


class SessionWork(Work):
    """The work of a view with a session, or without one."""

    transaction: Optional[ViewSession]

    def __init__(
        self, once: Once, asked: Asked, database: SqlalchemyDatabase, session: Optional[Session], terms: Terms
    ) -> None:
        if terms.only_database and (session is None or terms.atomic is False):
            raise RuntimeError(
                "@once(only_database=True) undoes what a view writes that fails. It needs the view's session, and can't"
                " be together with atomic=False"
            )
        super().__init__(once, asked, database)
        self.database, self.terms, self._session = database, terms, session
        self._version: Optional[int] = None  # of SQLite's file, while the view's dependencies had its lock

    @property
    def begins_late(self) -> bool:
        """Whether the view may call a bank while others write to the same file of SQLite."""
        may_call = self.terms.is_key_needed and self.terms.atomic is not False and not self.terms.only_database
        return may_call and bool(self.database.file)

    def claim(self) -> None:
        if self._session is None or self.database.bind.dialect.name != "sqlite":
            super().claim()
        else:
            self._claim_on_sqlite()
        if self._session is not None and self._lead is not None:
            self.transaction = view = ViewSession(self, self._session)
            try:
                self.database.call(view.start)
            except BaseException as error:
                with suppress(Exception):  # the first error tells why
                    self.fail(error)
                cause = getattr(error, "orig", None)
                if not is_away(error) and not is_contention(cause):
                    raise
                self.refusal = self.refuse(BUSY)

    def _claim_on_sqlite(self) -> None:
        """It has one writer, and the key has to be safe before the view begins. So what came before commits.

        A lock that dependencies had is taken again at once. If somebody has written in between, what they have checked
        may not hold any more, and the request is refused."""
        database = self.database
        database.call(self._make_way)
        try:
            super().claim()
        finally:
            locked, database.locked = database.locked, None
        if locked is not None and self._lead is None:  # the leader needs it
            database.call(lambda: _begin_anew(locked))
        elif self._version is not None and self._lead is not None:
            if locked is None or database.call(lambda: _version_of(locked)) != self._version:
                database.call(self._make_way_for_us)
                self.fail(Lost())
                self.refusal = self.refuse(BUSY)

    def _make_way(self) -> None:
        connection = self._connection()
        if connection is not None and has_sqlites_lock(connection):
            self.database.locked = connection
            self._version = _version_of(connection) if self._version is None else self._version
        elif connection is not None:
            _begin_anew(connection)

    def _make_way_for_us(self) -> None:
        if (connection := self._connection()) is not None:
            _begin_anew(connection)

    def _connection(self) -> Optional[Connection]:
        session, bind = self._session, self.database.bind
        if session is None or not session.in_transaction() or isinstance(bind, Connection):
            return None
        return session.connection(bind_arguments={"bind": bind})


def _begin_anew(connection: Connection) -> None:
    """Without any lock."""
    if holds_sqlite(connection):
        connection.exec_driver_sql("COMMIT")
        connection.exec_driver_sql("BEGIN")


def _version_of(connection: Connection) -> int:
    """It changes when another connection commits."""
    return int(connection.exec_driver_sql("PRAGMA data_version").scalar_one())


def _is_read(compiled: Any, sql: str) -> bool:
    """``is_select`` only says that rows come back, as from ``text("UPDATE … RETURNING id").columns(…)``."""
    statement = getattr(compiled, "statement", None)
    if not getattr(statement, "is_select", False):
        return False
    if sql.lstrip()[:6].upper() == "SELECT":
        return True
    return all(isinstance(it, GenerativeSelect) for it in (statement, *(cte.element for cte in compiled.ctes or ())))


class ViewSession:
    """It is the `Transaction` of its work."""

    is_committing = False
    """A commit has begun that the answer has waited for."""
    is_undone = False
    """That commit has failed."""

    def __init__(self, work: SessionWork, session: Session) -> None:
        holds = bool(work.terms.atomic or work.terms.only_database)
        self._work, self._session, self._bind, self._holds = work, session, work.database.bind, holds
        transaction = session.get_transaction()
        # In a dependency's ``with session.begin()``, nobody commits before the answer.
        is_begun = transaction is not None and transaction.origin is not SessionTransactionOrigin.AUTOBEGIN
        self._held = HeldCommits(session, self._connect) if holds and not is_begun else None
        self._connection: Optional[Connection] = None
        self._late_begin: Optional[LateBegin] = None
        self._rows_changed = 0  # as the transaction began
        self._listeners: List[Tuple[Any, str, Callable[..., None]]] = []
        self._has_changes = self._has_committed = False
        self._has_only_read = True  # since its last commit, as far as statements show it
        self._is_marked = self._is_done = self._has_ever_committed = False

    def start(self) -> None:
        session = self._session
        self._listen(session, "after_begin", self._watch)
        self._listen(session, "before_commit", self._mark)
        self._listen(session, "after_commit", self._is_committed)
        self._listen(session, "after_transaction_end", self._has_ended)
        if session.in_transaction():
            self._watch(session, None, self._connect())
        if self._held is not None:
            self._held.start(self._keep, locks=self._work.asked.only_database, is_shared=bool(self._work.database.file))

    @property
    def has_written(self) -> bool:
        return self._has_committed or self.is_committing and self._has_changes

    @property
    def awaits_commit(self) -> bool:
        """Whether the key has to wait until the session has committed or was closed."""
        if self._has_changes_left:
            return True
        if self._connection is None or self.holds_commits:
            return False
        # A view that hasn't committed may leave that to a dependency, also for what a function has written.
        if not self._has_ever_committed or self._connection is self._bind:
            return True
        is_empty = self._late_begin is not None and self._late_begin.is_empty and not self._has_changed_rows
        return holds_sqlite(self._connection) and not is_empty

    @property
    def _has_changed_rows(self) -> bool:
        """SQLite also counts what the driver's own cursor has written."""
        return self._connection is not None and rows_changed(self._connection) > self._rows_changed

    @property
    def _has_changes_left(self) -> bool:
        session = self._session
        return not self._has_only_read or bool(session.new or session.dirty or session.deleted)

    @property
    def holds_commits(self) -> bool:
        """What the view has committed can still be undone."""
        return self._held is not None and self._held.has_commits

    def expects_answer(self) -> None:
        """The answer is known, so the next commit is final."""
        if self._held is not None:
            self._held.is_due = True

    def end(self, *, undoes: bool, goes_on: bool = False) -> None:
        self._work.database.call(lambda: self._end(undoes, goes_on))

    def _end(self, undoes: bool, goes_on: bool) -> None:
        try:
            if goes_on and self._has_changes_left:
                self.expects_answer()
            elif self._held is not None:
                held, self._held = self._held, None
                held.end(undoes)
            elif undoes and self._session.in_transaction():
                self._session.rollback()
        finally:
            while self._listeners and not goes_on:
                event.remove(*self._listeners.pop())

    def _listen(self, target: Any, name: str, listener: Callable[..., None]) -> None:
        if not event.contains(target, name, listener):
            event.listen(target, name, listener)
            self._listeners.append((target, name, listener))

    def _connect(self, **options: Any) -> Connection:
        return self._session.connection(bind_arguments={"bind": self._bind}, execution_options=options or None)

    def _watch(self, session: Session, transaction: object, connection: Connection) -> None:
        if connection.engine is self._bind.engine:
            is_new, self._connection = connection is not self._connection, connection
            self._listen(connection, "after_cursor_execute", self._has_executed)
            self._listen(connection, "commit", self._commits)
            if is_new:
                self._rows_changed = rows_changed(connection)
            if is_new and self._work.begins_late:
                self._late_begin = late = LateBegin(connection)
                self._listen(connection, "after_cursor_execute", late.after)
                self._listen(connection, "commit", late.stay)
                self._listen(connection, "rollback", late.stay)

    def _has_executed(self, connection: Connection, cursor: Any, sql: str, values: Any, context: Any, *_: Any) -> None:
        """A text may do anything. One that only returns rows is no reason to keep an answer waiting."""
        compiled = getattr(context, "compiled", None)
        if self._is_marked or _is_read(compiled, sql) or isinstance(getattr(compiled, "statement", None), SAVEPOINTS):
            return
        self._has_changes = True
        if cursor.description is None or "RETURNING" in sql.upper():
            self._has_only_read = False
            if self._holds and commits_by_itself(connection):
                self._work.is_final()

    def _commits(self, connection: Connection) -> None:
        if self._has_changes and self._holds and not self._is_marked:  # past the session
            self._work.is_final()

    def _mark(self, session: Session) -> None:
        if session.in_nested_transaction():
            return
        self.is_committing = self._work.has_answer
        session.flush()
        connection = self._connection
        is_held = self._holds and connection is not None and not commits_by_itself(connection)
        if self._has_changes or self._has_changed_rows or is_held or self.is_committing and connection is not None:
            self._is_marked = True
            self._work.mark(on(self._connect()))

    def _is_committed(self, session: Session) -> None:
        if session.in_nested_transaction():
            return
        # Only a view that says ``atomic=False`` knows that its rows stay when it raises NothingHappened.
        if not self._has_only_read and not self._holds and self._work.terms.atomic is None:
            self._work.is_final()
        self._is_marked, self._is_done = False, self.is_committing
        self._keep(stays=True)

    def _keep(self, stays: bool) -> None:
        self._has_committed = self._has_committed or stays and self._has_changes
        self._has_ever_committed = self._has_ever_committed or stays
        self._has_changes, self._has_only_read = False, True

    def _has_ended(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            self.is_undone = self.is_committing and not self._is_done
            self._connection, self._is_marked = None, False
            self._keep(stays=False)


class HeldCommits:
    """Stands in for four methods of one session. What the view has committed lies before a savepoint."""

    is_due = False
    """The next commit is final."""

    def __init__(self, session: Session, connect: Callable[..., Connection]) -> None:
        self._session, self._connect = session, connect
        self._savepoint: Optional[SessionTransaction] = None
        self._is_closed = self._autocommits = False

    @property
    def has_commits(self) -> bool:
        return self._savepoint is not None

    def start(self, keep: Callable[[bool], None], *, locks: bool, is_shared: bool) -> None:
        """``keep`` hears whether the changes so far stay. ``locks``: the view calls no bank, so it may have SQLite.
        ``is_shared``: others write to the same file."""
        self._keep, session = keep, self._session
        self._own = {name: getattr(session, name) for name in ("commit", "rollback", "close", "begin")}
        self._replaced = {name: session.__dict__[name] for name in self._own if name in session.__dict__}
        session.__dict__.update({name: getattr(self, name) for name in self._own})
        self._leave_autocommit()
        connection = self._connect()
        if locks and connection.dialect.name == "sqlite":
            if is_shared and holds_sqlite(connection) and not has_sqlites_lock(connection):
                unseen(connection, "COMMIT")  # after a read, it couldn't wait for the lock
            if not holds_sqlite(connection):
                connection.exec_driver_sql("BEGIN IMMEDIATE")  # else the end of the view's own savepoint would commit
                keep(False)

    def _leave_autocommit(self) -> None:
        connection = self._connect()
        if commits_by_itself(connection):
            self._autocommits = True
            self._quietly(self._own["commit"])
            self._connect(isolation_level=connection.default_isolation_level)

    def commit(self) -> None:
        session = self._session
        if self.is_due:
            return self._commit()
        session.flush()
        connection = self._connect()
        # On SQLite, a savepoint would begin a transaction before its first write.
        if connection.dialect.name != "sqlite" or holds_sqlite(connection):
            is_first = self._savepoint is None
            while (nested := session.get_nested_transaction()) is not None:
                nested.commit()
            if is_first and connection.dialect.name in MYSQL:
                connection.exec_driver_sql(GUARD)
            self._go_on()
        self._keep(True)
        if session.expire_on_commit:
            session.expire_all()

    def rollback(self) -> None:
        if self._savepoint is None:
            self._own["rollback"]()
            self._leave_autocommit()
        else:
            self._drop_the_rest()
            self._go_on()
        self._keep(False)

    def close(self) -> None:
        if self._savepoint is None:
            self._own["close"]()
            if self._autocommits and not self.is_due:  # the view may go on with it
                self._is_closed = True
                self._leave_autocommit()
        else:
            self._session.expunge_all()
            self.rollback()
            self._is_closed = True

    def begin(self, nested: bool = False) -> Any:
        return self._own["begin"](nested=True) if nested else _Block(self)

    def end(self, undoes: bool) -> None:
        """What the view hasn't committed is gone, as without us."""
        session = self._session
        for name in self._own:
            del session.__dict__[name]
        session.__dict__.update(self._replaced)
        try:
            if undoes:
                session.rollback()
            elif self._savepoint is not None:
                self._drop_the_rest()
                self._quietly(self._commit)
        except BaseException:
            with suppress(Exception):
                session.rollback()
            raise
        finally:
            if self._is_closed:
                session.close()

    def _commit(self) -> None:
        if self._savepoint is not None:
            while (nested := self._session.get_nested_transaction()) is not None:
                nested.commit()
            self._savepoint, connection = None, self._connect()
            if connection.dialect.name in MYSQL:
                connection.exec_driver_sql(f"RELEASE {GUARD}")
        self._own["commit"]()

    def _go_on(self) -> None:
        self._savepoint = self._own["begin"](nested=True)

    def _drop_the_rest(self) -> None:
        while (nested := self._session.get_nested_transaction()) is not None:
            with suppress(DBAPIError):  # then the last commit fails
                nested.rollback()

    def _quietly(self, commit: Callable[[], None]) -> None:
        """What the view has loaded stays, for a stream or a background task."""
        session = self._session
        chosen, session.expire_on_commit = session.expire_on_commit, False
        try:
            commit()
        finally:
            session.expire_on_commit = chosen


class _Block:
    """What ``session.begin()`` returns while commits are held."""

    def __init__(self, held: HeldCommits) -> None:
        self.commit, self.rollback = held.commit, held.rollback

    def __enter__(self) -> _Block:
        return self

    def __exit__(self, kind: Any, *_: Any) -> None:
        if kind is not None:
            return self.rollback()
        try:
            self.commit()
        except BaseException:
            self.rollback()
            raise
