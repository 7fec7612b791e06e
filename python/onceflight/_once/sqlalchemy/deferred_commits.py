"""Turns the commits of an atomic or repeatable view into savepoints, to defer them until the response is known."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Callable

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from ..records import MYSQL
from .drivers import execute_raw, has_write_lock, in_sqlite_transaction, is_autocommit

GUARD = "SAVEPOINT onceflight"
"""A savepoint that is set at the first deferred commit, to detect a lost transaction.

MySQL resolves a deadlock by rolling back a whole transaction. If the view continues in a new transaction, this
savepoint can no longer be released. The resulting error keeps the response from being stored without its rows.
"""


class DeferredCommits:
    """Replaces ``commit``, ``rollback``, ``close`` and ``begin`` of one session.

    Each commit sets a new savepoint, and a rollback returns to the latest one.
    """

    next_commit_is_final = False
    """Whether the next ``commit`` reaches the database."""

    def __init__(self, session: Session, connect: Callable[..., Connection]) -> None:
        self._session, self._connect = session, connect
        self.has_commits = self._is_closed = self._autocommits = False

    def start(self, end_changes: Callable[[bool], None], *, may_lock: bool, is_shared: bool) -> None:
        """Installs the replacement methods.

        ``end_changes`` is called with True after a commit, and with False after a rollback. ``may_lock`` means that the
        view makes no slow call to a payment provider, and is therefore allowed to hold SQLite's write lock throughout.
        ``is_shared`` means that other connections write to the same file.
        """
        self._end_changes, session = end_changes, self._session
        self._originals = {name: getattr(session, name) for name in ("commit", "rollback", "close", "begin")}
        self._replaced = {name: session.__dict__[name] for name in self._originals if name in session.__dict__}
        session.__dict__.update({name: getattr(self, name) for name in self._originals})
        self._leave_autocommit()
        connection = self._connect()
        if may_lock and connection.dialect.name == "sqlite":
            if is_shared and in_sqlite_transaction(connection) and not has_write_lock(connection):
                # After a read, the transaction would fail instead of waiting for the write lock, so it is ended.
                execute_raw(connection, "COMMIT")
            if not in_sqlite_transaction(connection):
                # Without an enclosing transaction, releasing one of the view's own savepoints would commit.
                connection.exec_driver_sql("BEGIN IMMEDIATE")
                end_changes(False)

    def _leave_autocommit(self) -> None:
        connection = self._connect()
        if is_autocommit(connection):
            self._autocommits = True
            self._without_expiry(self._originals["commit"])
            self._connect(isolation_level=connection.default_isolation_level)

    def commit(self) -> None:
        session = self._session
        if self.next_commit_is_final:
            return self._commit()
        session.flush()
        connection = self._connect()
        # On SQLite, no savepoint is set before the first write, because it would begin the transaction early.
        if connection.dialect.name != "sqlite" or in_sqlite_transaction(connection):
            self._release_savepoints()
            if not self.has_commits and connection.dialect.name in MYSQL:
                connection.exec_driver_sql(GUARD)
            self._set_savepoint()
        self._end_changes(True)
        if session.expire_on_commit:
            session.expire_all()

    def rollback(self) -> None:
        if not self.has_commits:
            self._originals["rollback"]()
            self._leave_autocommit()
        else:
            self._roll_back_savepoints()
            self._set_savepoint()
        self._end_changes(False)

    def close(self) -> None:
        if not self.has_commits:
            self._originals["close"]()
            if self._autocommits and not self.next_commit_is_final:  # The view may keep using the session.
                self._is_closed = True
                self._leave_autocommit()
        else:
            self._session.expunge_all()
            self.rollback()
            self._is_closed = True

    def begin(self, nested: bool = False) -> Any:
        return self._originals["begin"](nested=True) if nested else _BeginContext(self)

    def end(self, rolls_back: bool) -> None:
        """Restores the session and ends its transaction. Writes that the view didn't commit are discarded, as usual."""
        session = self._session
        for name in self._originals:
            del session.__dict__[name]
        session.__dict__.update(self._replaced)
        try:
            if rolls_back:
                session.rollback()
            elif self.has_commits:
                self._roll_back_savepoints()
                self._without_expiry(self._commit)
        except BaseException:
            with suppress(Exception):
                session.rollback()
            raise
        finally:
            if self._is_closed:
                session.close()

    def _commit(self) -> None:
        if self.has_commits:
            self._release_savepoints()
            self.has_commits, connection = False, self._connect()
            if connection.dialect.name in MYSQL:
                connection.exec_driver_sql(f"RELEASE {GUARD}")
        self._originals["commit"]()

    def _set_savepoint(self) -> None:
        self._originals["begin"](nested=True)
        self.has_commits = True

    def _release_savepoints(self) -> None:
        while (nested := self._session.get_nested_transaction()) is not None:
            nested.commit()

    def _roll_back_savepoints(self) -> None:
        while (nested := self._session.get_nested_transaction()) is not None:
            with suppress(DBAPIError):  # If this rollback fails, the final commit fails too and reports the error.
                nested.rollback()

    def _without_expiry(self, commit: Callable[[], None]) -> None:
        """Commits without expiring loaded objects, which a stream or a background task may still use."""
        session = self._session
        previous, session.expire_on_commit = session.expire_on_commit, False
        try:
            commit()
        finally:
            session.expire_on_commit = previous


class _BeginContext:
    """The context manager that ``session.begin()`` returns while commits are deferred."""

    def __init__(self, deferred: DeferredCommits) -> None:
        self.commit, self.rollback = deferred.commit, deferred.rollback

    def __enter__(self) -> _BeginContext:
        return self

    def __exit__(self, error_type: Any, *_: Any) -> None:
        if error_type is not None:
            return self.rollback()
        try:
            self.commit()
        except BaseException:
            self.rollback()
            raise
