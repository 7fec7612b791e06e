"""On SQLite, delays a view's transaction until its first write.

SQLite allows one writer at a time, and if a transaction starts by reading, it can't write once another transaction has
written. A transaction must therefore hold the write lock from its start. If the transaction began before the view ran,
it would block all other writes, including logins, during the call to the payment provider. It therefore starts at the
first write, and earlier reads run outside any transaction.
"""

from __future__ import annotations

import re
from typing import Any, List

READS = re.compile(r"\s*(SELECT|EXPLAIN|PRAGMA)\b", re.IGNORECASE)


class LateBegin:
    """An execute wrapper that is installed for the duration of Django's ``atomic`` block."""

    def __init__(self) -> None:
        self._deferred: List[str] = []
        """The BEGIN and SAVEPOINT statements that haven't been sent to the database yet."""
        self._has_begun = False

    def __call__(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        if self._has_begun or READS.match(sql):
            return execute(sql, params, many, context)
        tokens = sql.split()
        if tokens[0] in ("BEGIN", "SAVEPOINT"):
            self._deferred.append("BEGIN IMMEDIATE" if sql == "BEGIN" else sql)
            return None
        if tokens[0] == "RELEASE":
            self._deferred = self._deferred[: self._deferred.index(f"SAVEPOINT {tokens[-1]}")]
            return None
        if tokens[0] == "ROLLBACK":  # Nothing has been written since that savepoint.
            return None
        connection = context["connection"]
        with connection.wrap_database_errors:
            for statement in self._deferred:
                connection.connection.execute(statement)
                self._has_begun = True
        return execute(sql, params, many, context)
