"""Our own short transactions. An adapter runs them apart from the view's, on the application's own driver."""

from __future__ import annotations

import logging
from typing import Callable, List, Optional, Protocol, TypeVar

from .records import Records

T = TypeVar("T")


class Unavailable(Exception):
    """There is no connection to the database."""


class Contention(Exception):
    """Another transaction is in the way of a short one, which may be tried again."""


class Database(Protocol):
    log: logging.Logger
    dialect: str

    @property
    def file(self) -> Optional[str]:
        """SQLite's, after the first transaction. None: a server. Empty: nobody else sees the records, as in a test."""

    def transact(self, use: Callable[[Records], T], *, needs_transaction: bool = False) -> T:
        """Calls ``use`` outside of the view's transaction, and commits. Raises Away and Contention."""

    def in_background(self, use: Callable[[Records], T], *, needs_transaction: bool = False) -> T:
        """As ``apart``, on a thread that serves no request."""


def is_contention(error: Optional[BaseException]) -> bool:
    """Of a driver's error. Postgres has states, MySQL numbers, and SQLite says that it is locked."""
    codes = codes_of(error)
    is_locked = any(isinstance(it, str) and it.startswith("database") and "locked" in it for it in codes)
    return is_locked or any(code in ("40001", "40P01", "55P03", 1020, 1205, 1213, 3572) for code in codes)


def codes_of(error: Optional[BaseException]) -> List[object]:
    """Each driver has its own place for an error's code."""
    first = error.args[0] if error is not None and error.args else None
    codes = [getattr(error, name, None) for name in ("sqlstate", "pgcode", "errno")]
    return [*codes, first.get("C") if isinstance(first, dict) else first]
