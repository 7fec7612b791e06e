"""The interface through which ``@once`` runs its own short transactions, outside the view's transaction."""

from __future__ import annotations

import logging
from typing import Callable, List, Optional, Protocol, TypeVar

from .records import Records, Reply, Values

T = TypeVar("T")


class Unavailable(Exception):
    """The database can't be reached."""


class Contention(Exception):
    """A short transaction conflicted with another transaction, and can be retried."""


class Database(Protocol):
    log: logging.Logger
    dialect: str

    @property
    def file(self) -> Optional[str]:
        """The path of the SQLite file, which is known after the first transaction.

        It is None for a database server. It is empty if no other connection can see the records, as in a test.
        """

    def transact(self, operation: Callable[[Records], T], *, needs_transaction: bool = False) -> T:
        """Calls ``operation`` outside the view's transaction, and commits. Raises Unavailable and Contention."""

    def in_background(self, operation: Callable[[Records], T], *, needs_transaction: bool = False) -> T:
        """Like ``transact``, but for a thread that isn't serving a request."""

    def send_heartbeat(self, renew: Callable[[Records], None]) -> None:
        """Like ``in_background``, but ahead of the claims that wait for a connection."""


def restarting_before_write(records: Records, restart: Callable[[], object]) -> Records:
    """Wraps ``records`` so that the first write calls ``restart``, which must begin a new SQLite transaction.

    If another connection is writing, a transaction that has already read data fails as soon as it tries to write,
    whereas a new transaction waits for the write lock. Restarting is safe because every write statement checks its own
    preconditions, and so doesn't depend on the earlier reads.
    """
    has_written = False

    def execute(sql: str, values: Values) -> Reply:
        nonlocal has_written
        if not has_written and not sql.startswith("SELECT"):
            has_written = True
            restart()
        return records.execute(sql, values)

    return Records(records.dialect, execute)


def is_contention(error: Optional[BaseException]) -> bool:
    """Returns whether a driver error is a lock conflict, by Postgres's SQLSTATE, MySQL's number or SQLite's message."""
    codes = codes_of(error)
    is_locked = any(isinstance(code, str) and code.startswith("database") and "locked" in code for code in codes)
    return is_locked or any(code in ("40001", "40P01", "55P03", 1020, 1205, 1213, 3572) for code in codes)


def codes_of(error: Optional[BaseException]) -> List[object]:
    """Returns all candidates for an error's code, because each driver stores it in a different attribute."""
    first = error.args[0] if error is not None and error.args else None
    codes = [getattr(error, name, None) for name in ("sqlstate", "pgcode", "errno")]
    return [*codes, first.get("C") if isinstance(first, dict) else first]
