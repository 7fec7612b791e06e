"""Borrows idle connections from the application's pool while the dedicated connection is busy.

- Borrowing never waits, because the request may hold one of the pool's connections already, and could deadlock.
- It takes only connections that the application has opened, so a pool that only onceflight uses stays empty.
- It gives a request a second connection only from a pool without overflow, whose owner has chosen its limit. Any other
  pool would grow to two connections per thread, which a server that is sized by the number of threads rejects.
- It leaves a connection for each running view that has none, because that view may charge before it saves the receipt.
- It takes at most ``MAX_SHARE`` of the pool, so that locked records don't stall the application's other pages.

SQLAlchemy has no public checkout without a wait, so this module uses private members of `QueuePool`. A pool that
lacks them lends nothing.
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from copy import copy
from threading import Condition
from typing import Any, Iterator, Optional, Protocol
from weakref import WeakSet

from sqlalchemy import Connection, Engine
from sqlalchemy.pool import AsyncAdaptedQueuePool, ConnectionPoolEntry, QueuePool, reset_none
from sqlalchemy.util.queue import Empty

from .turns import STALL_TIMEOUT

MAX_SHARE = 0.75
PRIVATE_MEMBERS = ("_pool", "_max_overflow", "_do_get", "_reset_on_return")


class View(Protocol):
    @property
    def has_connection(self) -> bool:
        """Whether the view holds a connection of the pool. Other threads read this."""


class Borrowing:
    """Counts the borrowed connections and the running views of one pool. It holds no reference to that pool, which is a
    weak key of ``by_pool``.
    """

    def __init__(self) -> None:
        self._changed = Condition()
        self._borrowed = 0
        self._views: WeakSet[View] = WeakSet()

    def try_take(self, pool: Any) -> Optional[ConnectionPoolEntry]:
        """Removes an idle connection from a pool that `lends`. Pass it to `connect`, and then call ``note_return``."""
        with self._changed:
            if self._borrowed + 1 > _capacity(pool) * MAX_SHARE or self._spare(pool) < 1:
                return None
            try:
                entry: ConnectionPoolEntry = pool._pool.get(block=False)
            except Empty:
                return None
            self._borrowed += 1
            return entry

    def note_return(self) -> None:
        with self._changed:
            self._borrowed -= 1
            self._changed.notify_all()

    def reserve(self, view: View, pool: Any) -> None:
        """Keeps a connection for a view that is about to start. If that connection is borrowed, the view waits for it
        now, before it can charge.
        """
        with self._changed:
            self._views.add(view)
            if not view.has_connection:
                self._changed.wait_for(lambda: not self._borrowed or self._spare(pool) >= 0, STALL_TIMEOUT)

    def end_reservation(self, view: View) -> None:
        with self._changed:
            self._views.discard(view)
            self._changed.notify_all()

    def _spare(self, pool: QueuePool) -> float:
        """Returns how many checkouts the pool allows without a wait, after each running view has had one."""
        return _capacity(pool) - pool.checkedout() - sum(not view.has_connection for view in self._views)


def lends(pool: Any, *, is_second: bool) -> bool:
    """Returns whether a pool can lend at all. ``is_second`` means that the request may hold one of its connections."""
    # A subclass may have its own rules for a checkout.
    if type(pool) not in (QueuePool, AsyncAdaptedQueuePool):
        return False
    return all(hasattr(pool, name) for name in PRIVATE_MEMBERS) and (not is_second or pool._max_overflow == 0)


def _capacity(pool: QueuePool) -> float:
    return math.inf if pool._max_overflow < 0 else pool.size() + pool._max_overflow


@contextmanager
def connect(engine: Engine, entry: ConnectionPoolEntry) -> Iterator[Connection]:
    """Checks out an entry as its pool would, with the application's listeners. The block must commit or raise."""
    source: Any = copy(engine.pool)
    source._do_get = lambda: entry
    # Instrumentation may have replaced the instance's method with one that is bound to the original pool.
    with Connection(engine, type(source).connect(source)) as connection:
        yield connection
        # After a commit, the pool's rollback only costs MySQL a round trip, unless a listener sends further statements.
        if not source.dispatch.reset:
            source._reset_on_return = reset_none
