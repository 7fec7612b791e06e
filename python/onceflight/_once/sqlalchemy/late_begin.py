"""On SQLite, a view's transaction begins with its first write, also where the application says BEGIN before it reads.

A transaction that has read either keeps all others from committing, or can't write once one of them has. Each claim of
another customer is such a commit. So after each read, the transaction begins anew, until SQLite says that it has the
write lock: by a write, or by ``BEGIN IMMEDIATE``. No statement runs outside of a transaction, so no write can be taken
for a read.
"""

from __future__ import annotations

import re
from typing import Any, List

from sqlalchemy import Connection
from sqlalchemy.engine.cursor import FullyBufferedCursorFetchStrategy

from .drivers import execute_raw, in_sqlite_transaction, writes_to_sqlite

SAVEPOINT = re.compile(r"(SAVEPOINT|RELEASE SAVEPOINT|ROLLBACK TO SAVEPOINT) (\w+)$")


class LateBegin:
    """Listens to one transaction of a connection."""

    is_empty = False
    """The transaction has begun anew, and SQLAlchemy has sent nothing but savepoints since."""

    def __init__(self, connection: Connection) -> None:
        self._opening: List[str] = ["BEGIN"] if in_sqlite_transaction(connection) else []
        """The statements that have begun the transaction and its savepoints."""
        self._stays = False

    def after(self, connection: Connection, cursor: Any, sql: str, values: Any, context: Any, *_: Any) -> None:
        if self._stays:
            return
        if savepoint := SAVEPOINT.match(sql):
            return self._note(*savepoint.groups())
        if not in_sqlite_transaction(connection):
            return
        # SQLAlchemy reads a column's default from the cursor itself, and writes next.
        is_read = context is not None and not context.is_crud and cursor.description is not None
        if not is_read or not self._opening or writes_to_sqlite(connection):
            return self.stay()
        # A cursor with rows left would take its read lock into the new transaction.
        context.cursor_fetch_strategy = FullyBufferedCursorFetchStrategy(cursor, cursor.description, cursor.fetchall())
        execute_raw(connection, "COMMIT", *self._opening)
        self.is_empty = True

    def stay(self, *_: Any) -> None:
        """From here on, the transaction is as the application has it."""
        self._stays, self.is_empty = True, False

    def _note(self, operation: str, name: str) -> None:
        made = f"SAVEPOINT {name}"
        if operation == "SAVEPOINT":
            self._opening.append(made)
        elif made in self._opening:
            del self._opening[self._opening.index(made) + operation.startswith("ROLLBACK") :]
        else:
            self.stay()
