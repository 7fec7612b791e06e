"""Turns the commits of an atomic or repeatable view into savepoints, to defer them until the response is known."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from typing import Any, Callable, Optional

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, InvalidRequestError
from sqlalchemy.orm import Session, SessionTransaction

from ..records import MYSQL
from .drivers import execute_raw, has_write_lock, in_sqlite_transaction, is_autocommit
from .listeners import COMMIT_EVENTS, EVENTS, ROLLBACK_EVENTS, Listeners

CONTROL_METHODS = ("commit", "rollback", "close", "begin")
REPLACED_METHODS = (*CONTROL_METHODS, "get_nested_transaction", "in_nested_transaction")
GUARD = "SAVEPOINT onceflight"
"""A savepoint that is set at the first deferred commit, to detect a lost transaction.

MySQL resolves a deadlock by rolling back a whole transaction. If the view continues in a new transaction, this
savepoint can no longer be released. The resulting error keeps the response from being stored without its rows.
"""


class DeferredCommits:
    """Replaces the methods of one session that control its transaction.

    Each commit sets a new savepoint, and a rollback returns to the latest one. The application doesn't see these
    savepoints (see ``listeners``).
    """

    next_commit_is_final = False
    """Whether the next ``commit`` reaches the database."""

    def __init__(
        self, session: Session, connect: Callable[..., Connection], has_writes: Callable[[], bool], listeners: Listeners
    ) -> None:
        """``has_writes`` returns whether the session has written since its latest commit or rollback."""
        self._session, self._connect = session, connect
        self._has_writes = has_writes
        self._listeners = listeners
        self.has_commits = self._is_closed = self._autocommits = False

    def start(self, end_changes: Callable[[bool], None], *, may_lock: bool, is_shared: bool) -> None:
        """Installs the replacement methods.

        ``end_changes`` is called with True after a commit, and with False after a rollback. ``may_lock`` means that the
        view makes no slow call to a payment provider, and is therefore allowed to hold SQLite's write lock throughout.
        ``is_shared`` means that other connections write to the same file.
        """
        self._end_changes, session = end_changes, self._session
        self._originals = {name: getattr(session, name) for name in REPLACED_METHODS}
        self._replaced = {name: session.__dict__[name] for name in self._originals if name in session.__dict__}
        session.__dict__.update({name: getattr(self, name) for name in self._originals})
        self._listeners.install()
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
            with self._listeners.muted(*COMMIT_EVENTS):
                self._without_expiry(self._originals["commit"])
            self._connect(isolation_level=connection.default_isolation_level)

    def commit(self) -> None:
        session, listeners = self._session, self._listeners
        if self.next_commit_is_final and not self.has_commits:
            self._originals["commit"]()
            return
        listeners.warn_if_pending("commits again")
        listeners.call("before_commit")
        session.flush()
        if self.next_commit_is_final:
            listeners.defer_after_commit()
            return self._commit()
        connection = self._connect()
        if connection.dialect.name == "sqlite" and not in_sqlite_transaction(connection) and self._has_other_binds():
            connection.exec_driver_sql("BEGIN")  # The writes to another database need a deferred commit too.
        # On SQLite, no savepoint is set before the first write, because it would begin the transaction early.
        if connection.dialect.name != "sqlite" or in_sqlite_transaction(connection):
            self._release_savepoints()
            if not self.has_commits and connection.dialect.name in MYSQL:
                connection.exec_driver_sql(GUARD)
            self._set_savepoint()
            listeners.defer_after_commit()
        else:
            listeners.call("after_commit")  # Nothing is deferred, so no real commit may follow.
        self._end_changes(True)
        if session.expire_on_commit:
            session.expire_all()

    def _has_other_binds(self) -> bool:
        """Returns whether the transaction involves several engines, which SQLAlchemy 2.0 exposes only privately."""
        binds = getattr(self._session.get_transaction(), "_connections", ())
        return len({bind.engine for bind in binds}) > 1

    def rollback(self) -> None:
        if not self.has_commits:
            self._originals["rollback"]()
            self._leave_autocommit()
        else:
            self._listeners.warn_if_pending("rolls back")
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
            has_writes = self._has_writes()
            self._session.expunge_all()
            self._discard_since_commit(has_writes)
            self._set_savepoint()
            self._end_changes(False)
            self._is_closed = True

    def begin(self, nested: bool = False) -> Any:
        return self._originals["begin"](nested=True) if nested else _BeginContext(self)

    def get_nested_transaction(self) -> Optional[SessionTransaction]:
        nested = innermost_savepoint(self._session)
        return None if nested is self._listeners.savepoint else nested

    def in_nested_transaction(self) -> bool:
        return self.get_nested_transaction() is not None

    def end(self, rolls_back: bool) -> None:
        """Restores the session and ends its transaction. Writes that the view didn't commit are discarded, as usual."""
        session = self._session
        # A late listener may use the session for another transaction, so the methods are restored before it runs.
        self._restore(*CONTROL_METHODS)
        try:
            if rolls_back:
                self._roll_back(is_visible=self.has_commits or self._has_writes())
            elif self.has_commits:
                self._discard_since_commit(self._has_writes())
                self._without_expiry(self._commit)
        except BaseException:
            with suppress(Exception):
                self._abort()
            raise
        finally:
            self._restore(*REPLACED_METHODS)
            self._listeners.uninstall()
            if self._is_closed:
                session.close()

    def _abort(self) -> None:
        """Ends the transaction even if the rollback fails, because teardown is over and nothing else would."""
        try:
            self._roll_back(is_visible=True)
        except Exception:
            with self._listeners.muted(*EVENTS):
                self._originals["close"]()

    def _restore(self, *methods: str) -> None:
        for name in methods:
            if name in self._replaced:
                self._session.__dict__[name] = self._replaced[name]
            else:
                self._session.__dict__.pop(name, None)

    def _commit(self) -> None:
        """Commits the deferred commits. Their ``before_commit`` listeners have run already."""
        self._release_savepoints()
        self.has_commits, connection = False, self._connect()
        with self._listeners.ending(), self._listeners.muted("before_commit"):
            if connection.dialect.name in MYSQL:
                connection.exec_driver_sql(f"RELEASE {GUARD}")
            self._originals["commit"]()

    def _roll_back(self, *, is_visible: bool) -> None:
        """Rolls back the whole transaction, including the deferred commits."""
        with self._listeners.muted(*ROLLBACK_EVENTS):
            self._roll_back_savepoints()
        self.has_commits = False
        with self._listeners.ending(), nullcontext() if is_visible else self._listeners.muted(*ROLLBACK_EVENTS):
            self._originals["rollback"]()

    def _discard_since_commit(self, has_writes: bool) -> None:
        """Returns to the latest commit, although the application hasn't called ``rollback``."""
        if has_writes:
            self._listeners.warn_if_pending("leaves uncommitted changes")
        with self._listeners.late() if has_writes else self._listeners.muted(*ROLLBACK_EVENTS):
            self._roll_back_savepoints()

    def _set_savepoint(self) -> None:
        with self._listeners.muted("after_transaction_create"):
            self._listeners.savepoint = self._originals["begin"](nested=True)
        self.has_commits = True

    def _release_savepoints(self) -> None:
        with self._listeners.muted(*COMMIT_EVENTS):
            while (nested := innermost_savepoint(self._session)) is not None:
                nested.commit()

    def _roll_back_savepoints(self) -> None:
        while (nested := innermost_savepoint(self._session)) is not None:
            with suppress(DBAPIError):  # If this rollback fails, the final commit fails too and reports the error.
                try:
                    nested.rollback()
                except InvalidRequestError:  # The savepoint was released, but a listener failed before it was closed.
                    nested.close()

    def _without_expiry(self, commit: Callable[[], None]) -> None:
        """Commits without expiring loaded objects, which a stream or a background task may still use."""
        session = self._session
        previous, session.expire_on_commit = session.expire_on_commit, False
        try:
            commit()
        finally:
            session.expire_on_commit = previous


def innermost_savepoint(session: Session) -> Optional[SessionTransaction]:
    """Returns the session's innermost savepoint, even if `DeferredCommits` hides it."""
    return type(session).get_nested_transaction(session)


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
