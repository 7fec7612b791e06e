"""Decides when a view's transaction takes SQLite's write lock.

Once an open transaction has read data, it causes one of two problems. Without WAL mode, it blocks all other commits. In
WAL mode, it can no longer write after another transaction has committed, and every claim by another request is such a
commit.

If the application has begun a transaction or a savepoint, it relies on its reads to stay valid, so the transaction
takes the write lock at that point. A transaction that ``@once`` has begun is restarted after each read instead, until
SQLite reports that it holds the write lock. Every statement still runs inside a transaction, so a write that looks like
a read is never committed by accident.
"""

from __future__ import annotations

import re
from typing import Any, Callable, List

from sqlalchemy import Connection
from sqlalchemy.engine.cursor import FullyBufferedCursorFetchStrategy

from .drivers import execute_raw, in_sqlite_transaction, take_write_lock, writes_to_sqlite

SAVEPOINT = re.compile(r"(SAVEPOINT|RELEASE SAVEPOINT|ROLLBACK TO SAVEPOINT) (\w+)$")


class LateBegin:
    """Follows one transaction until it has the write lock."""

    is_empty = False
    """Whether the transaction has restarted, and SQLAlchemy has sent nothing but savepoints since."""
    has_added_lock = False
    """Whether ``lock`` has taken or postponed a write lock that the application didn't ask for."""

    def __init__(self, connection: Connection, is_applications_savepoint: Callable[[], bool]) -> None:
        self._connection = connection
        self._is_applications_savepoint = is_applications_savepoint
        self._begin_statements: List[str] = ["BEGIN"] if in_sqlite_transaction(connection) else []
        """The statements that began the transaction and its savepoints."""
        self._is_stopped = False
        self._is_lock_postponed = False

    def lock(self, *, postpones: bool) -> None:
        """Takes the write lock for a transaction that the application's engine has begun.

        With ``postpones``, the lock is taken before the first statement, so that the view can use another connection
        until then.
        """
        self.stop_restarting()
        if not writes_to_sqlite(self._connection):
            self._restart()  # That check is a read, after which the transaction couldn't wait for the lock.
            if not postpones:
                take_write_lock(self._connection)
            self.has_added_lock = True
            self._is_lock_postponed = postpones

    def unlock(self) -> None:
        """Undoes ``lock``. The transaction must have neither writes nor savepoints."""
        self._restart()
        self.has_added_lock = False
        self._is_lock_postponed = False
        self.is_empty = True

    def before_execute(self, *_: Any) -> None:
        if self._is_lock_postponed:
            take_write_lock(self._connection)
            self._is_lock_postponed = False

    def after_execute(self, connection: Connection, cursor: Any, sql: str, values: Any, context: Any, *_: Any) -> None:
        if self._is_stopped:
            self.is_empty = False
            return
        if savepoint := SAVEPOINT.match(sql):
            return self._track_savepoint(*savepoint.groups())
        if not in_sqlite_transaction(connection):
            return
        # SQLAlchemy may query a column default for an INSERT or UPDATE. That query doesn't count as a read, because
        # SQLAlchemy takes its rows directly from the cursor, and a write follows.
        is_read = context is not None and not context.is_crud and cursor.description is not None
        if not is_read or not self._begin_statements or writes_to_sqlite(connection):
            return self.stop_restarting()
        # A cursor with unread rows would carry its read lock into the new transaction.
        context.cursor_fetch_strategy = FullyBufferedCursorFetchStrategy(cursor, cursor.description, cursor.fetchall())
        self._restart()
        self.is_empty = True

    def stop_restarting(self, *_: Any) -> None:
        """Stops restarting the transaction."""
        self._is_stopped = True
        self.is_empty = False
        self.has_added_lock = False
        self._is_lock_postponed = False

    def _restart(self) -> None:
        execute_raw(self._connection, "COMMIT", *self._begin_statements)

    def _track_savepoint(self, operation: str, name: str) -> None:
        statement = f"SAVEPOINT {name}"
        if operation == "SAVEPOINT" and self._is_applications_savepoint():
            self.stop_restarting()
            take_write_lock(self._connection)
        elif operation == "SAVEPOINT":
            self._begin_statements.append(statement)
        elif statement in self._begin_statements:
            del self._begin_statements[self._begin_statements.index(statement) + operation.startswith("ROLLBACK") :]
        else:
            self.stop_restarting()
