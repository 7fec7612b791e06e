"""If a view is repeatable or has ``atomic=True``, its commits wait for its answer: each only moves a savepoint."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Callable

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from ..records import MYSQL
from .drivers import execute_raw, has_write_lock, in_sqlite_transaction, is_autocommit

GUARD = "SAVEPOINT onceflight"
"""Follows the first commit that waits. To end a deadlock, MySQL drops a whole transaction, and the view may go on in a
new one. That lacks what the view has committed, and this."""


class DeferredCommits:
    """Stands in for four methods of one session. What the view has committed lies before a savepoint."""

    is_due = False
    """The next commit is final."""

    def __init__(self, session: Session, connect: Callable[..., Connection]) -> None:
        self._session, self._connect = session, connect
        self.has_commits = self._is_closed = self._autocommits = False

    def start(self, end_changes: Callable[[bool], None], *, locks: bool, is_shared: bool) -> None:
        """``end_changes`` hears whether the changes so far stay. ``locks``: the view calls no bank, so it may have
        SQLite's lock. ``is_shared``: others write to the same file."""
        self._end_changes, session = end_changes, self._session
        self._own = {name: getattr(session, name) for name in ("commit", "rollback", "close", "begin")}
        self._replaced = {name: session.__dict__[name] for name in self._own if name in session.__dict__}
        session.__dict__.update({name: getattr(self, name) for name in self._own})
        self._leave_autocommit()
        connection = self._connect()
        if locks and connection.dialect.name == "sqlite":
            if is_shared and in_sqlite_transaction(connection) and not has_write_lock(connection):
                execute_raw(connection, "COMMIT")  # after a read, it couldn't wait for the lock
            if not in_sqlite_transaction(connection):
                connection.exec_driver_sql("BEGIN IMMEDIATE")  # else the end of the view's own savepoint would commit
                end_changes(False)

    def _leave_autocommit(self) -> None:
        connection = self._connect()
        if is_autocommit(connection):
            self._autocommits = True
            self._without_expiry(self._own["commit"])
            self._connect(isolation_level=connection.default_isolation_level)

    def commit(self) -> None:
        session = self._session
        if self.is_due:
            return self._commit()
        session.flush()
        connection = self._connect()
        # On SQLite, a savepoint would begin a transaction before its first write.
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
            self._own["rollback"]()
            self._leave_autocommit()
        else:
            self._roll_back_savepoints()
            self._set_savepoint()
        self._end_changes(False)

    def close(self) -> None:
        if not self.has_commits:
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
        self._own["commit"]()

    def _set_savepoint(self) -> None:
        self._own["begin"](nested=True)
        self.has_commits = True

    def _release_savepoints(self) -> None:
        while (nested := self._session.get_nested_transaction()) is not None:
            nested.commit()

    def _roll_back_savepoints(self) -> None:
        while (nested := self._session.get_nested_transaction()) is not None:
            with suppress(DBAPIError):  # then the last commit fails
                nested.rollback()

    def _without_expiry(self, commit: Callable[[], None]) -> None:
        """What the view has loaded stays, for a stream or a background task."""
        session = self._session
        chosen, session.expire_on_commit = session.expire_on_commit, False
        try:
            commit()
        finally:
            session.expire_on_commit = chosen


class _Block:
    """What ``session.begin()`` returns while commits are deferred."""

    def __init__(self, deferred: DeferredCommits) -> None:
        self.commit, self.rollback = deferred.commit, deferred.rollback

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
