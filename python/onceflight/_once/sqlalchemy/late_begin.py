"""On SQLite, a view's transaction begins with its first write, also where the application says BEGIN before it reads.

A transaction that has read either keeps all others from committing, or can't write once one of them has. Each claim of
another customer is such a commit. So while the view has only read, its transaction is put off: it ends before a read,
and begins again before anything else. One that has the write lock, as by ``BEGIN IMMEDIATE``, stays as it is.
"""

from __future__ import annotations

import re
from typing import Any, List

from sqlalchemy import Connection

from .database import has_sqlites_lock, holds_sqlite, unseen

READS = re.compile(r"\s*SELECT\b", re.IGNORECASE)
SAVEPOINT = re.compile(r"(SAVEPOINT|RELEASE SAVEPOINT|ROLLBACK TO SAVEPOINT) (\w+)$")


class LateBegin:
    """Listens to one transaction of a connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._opening: List[str] = []
        """The statements that have begun the transaction and its savepoints."""
        self._is_put_off = self._has_begun = False

    def before(self, connection: Connection, cursor: Any, sql: str, values: Any, context: Any, *_: Any) -> None:
        if self._has_begun:
            return
        statement = getattr(getattr(context, "compiled", None), "statement", None)
        reads, savepoint = READS.match(sql) or getattr(statement, "is_select", False), SAVEPOINT.match(sql)
        if not reads and savepoint is None:
            return self.begin()
        if not self._opening and holds_sqlite(connection):
            if has_sqlites_lock(connection):
                return self.begin()
            self._opening.append("BEGIN")
        if savepoint is not None:
            self._resume()
            self._note(*savepoint.groups())
        elif holds_sqlite(connection):
            unseen(connection, "COMMIT")
            self._is_put_off = True

    def begin(self, *_: Any) -> None:
        """From here on, the transaction is as the application has it."""
        self._resume()
        self._has_begun = True

    def _resume(self) -> None:
        is_put_off, self._is_put_off = self._is_put_off, False
        if is_put_off and not self._connection.closed and not self._connection.invalidated:
            unseen(self._connection, *self._opening)

    def _note(self, verb: str, name: str) -> None:
        made = f"SAVEPOINT {name}"
        if verb == "SAVEPOINT":
            self._opening.append(made)
        elif made in self._opening:
            del self._opening[self._opening.index(made) + verb.startswith("ROLLBACK") :]
        else:
            self.begin()
