"""On SQLite, delays a view's transaction until its first write, even if the application sends BEGIN before it reads.

Once an open transaction has read data, it causes one of two problems. Without WAL mode, it blocks all other commits. In
WAL mode, it can no longer write after another transaction has committed, and every claim by another request is such a
commit.

This module therefore restarts the view's transaction after each read. It stops doing so when SQLite reports that the
transaction holds the write lock, which happens after a write or ``BEGIN IMMEDIATE``. Every statement still runs inside
a transaction, so a write that looks like a read is never committed by accident.
"""

from __future__ import annotations

import re
from typing import Any, List

from sqlalchemy import Connection
from sqlalchemy.engine.cursor import FullyBufferedCursorFetchStrategy

from .drivers import execute_raw, in_sqlite_transaction, writes_to_sqlite

SAVEPOINT = re.compile(r"(SAVEPOINT|RELEASE SAVEPOINT|ROLLBACK TO SAVEPOINT) (\w+)$")


class LateBegin:
    """Restarts one transaction after each read, until that transaction writes."""

    is_empty = False
    """Whether the transaction has restarted, and SQLAlchemy has sent nothing but savepoints since."""

    def __init__(self, connection: Connection) -> None:
        self._begin_statements: List[str] = ["BEGIN"] if in_sqlite_transaction(connection) else []
        """The statements that began the transaction and its savepoints."""
        self._is_stopped = False

    def after_execute(self, connection: Connection, cursor: Any, sql: str, values: Any, context: Any, *_: Any) -> None:
        if self._is_stopped:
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
        execute_raw(connection, "COMMIT", *self._begin_statements)
        self.is_empty = True

    def stop_restarting(self, *_: Any) -> None:
        """Stops restarting the transaction."""
        self._is_stopped, self.is_empty = True, False

    def _track_savepoint(self, operation: str, name: str) -> None:
        statement = f"SAVEPOINT {name}"
        if operation == "SAVEPOINT":
            self._begin_statements.append(statement)
        elif statement in self._begin_statements:
            del self._begin_statements[self._begin_statements.index(statement) + operation.startswith("ROLLBACK") :]
        else:
            self.stop_restarting()
