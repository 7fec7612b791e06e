"""The one extra connection per process, which the application's engine opens outside its pool.

It ensures that a request that holds a pooled connection never waits for a second one.
"""

from __future__ import annotations

from contextlib import closing, contextmanager
from threading import Lock
from typing import Any, Iterator, List, Optional
from weakref import WeakKeyDictionary, finalize

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import DBAPIError
from sqlalchemy.pool import ConnectionPoolEntry, Pool

from ..._common import fork
from ..sqlite_wal import Checkpointer

STALL_TIMEOUT = 2.0
"""The number of seconds without any finished transaction after which a replacement connection is opened."""


class Extra:
    """The extra connection and the cached state for the database behind one pool."""

    file: Optional[str] = None
    has_tables = False

    def __init__(self, engine: Engine) -> None:
        # The copy has the application's driver, settings and listeners.
        self.pool: Optional[Pool] = engine.pool.recreate()
        self._lock, self._taken, self._changing = Lock(), 0, Lock()

    @contextmanager
    def serialized(self) -> Iterator[None]:
        """Runs one transaction at a time, but replaces the lock if its holder has stalled."""
        while True:
            lock, taken = self._lock, self._taken
            if lock.acquire(timeout=STALL_TIMEOUT):
                break
            with self._changing:
                if self._lock is lock and self._taken == taken:
                    self._lock = Lock()
        self._taken += 1
        try:
            yield
        finally:
            lock.release()

    def connect(self, engine: Engine) -> Connection:
        if self.pool is None:
            return engine.connect()
        try:
            return Connection(engine, self.pool.connect())
        except engine.dialect.loaded_dbapi.Error as error:
            raise DBAPIError.instance(None, None, error, engine.dialect.loaded_dbapi.Error) from error

    def close(self) -> None:
        if self.pool is not None and self not in _inherited:
            self.pool.dispose()


extras: WeakKeyDictionary[Pool, Extra] = WeakKeyDictionary()
# An engine already has a new pool when it reports its disposal.
_of_engine: WeakKeyDictionary[Engine, Extra] = WeakKeyDictionary()
_inherited: List[Extra] = []  # These are inherited from a fork. Closing them would close the parent's connections.
_extras_lock = Lock()


def extra_of(engine: Engine) -> Extra:
    with _extras_lock:
        extra = extras.get(engine.pool)
        if extra is None:
            if engine.dialect.driver in ("pysqlite", "aiosqlite"):
                listen(engine.pool, "checkout", _disable_autocheckpoint)
                listen(engine.pool, "checkin", _checkpoint_if_large)
            extra = extras[engine.pool] = _of_engine[engine] = Extra(engine)
            listen(engine, "engine_disposed", _dispose)
            if not engine.dialect.is_async:
                finalize(engine.pool, extra.close).atexit = False
        return extra


def listen(target: Any, name: str, listener: Any) -> bool:
    """Adds a listener, or returns False if it is already registered."""
    if is_new := not event.contains(target, name, listener):
        event.listen(target, name, listener)
    return is_new


def _dispose(engine: Engine) -> None:
    if engine in _of_engine:
        _of_engine.pop(engine).close()


def _reset_if_forked() -> None:
    global _extras_lock
    _extras_lock = Lock()
    _inherited.extend(extras.values())
    extras.clear()


fork.in_child(_reset_if_forked)


def _disable_autocheckpoint(connection: Any, record: ConnectionPoolEntry, _: object) -> None:
    if "onceflight" not in record.info:  # This also covers connections that predate the listener.
        with closing(connection.cursor()) as cursor:
            record.info["onceflight"] = checkpointer = Checkpointer()
            checkpointer.disable_autocheckpoint(cursor)


def _checkpoint_if_large(connection: Any, record: ConnectionPoolEntry) -> None:
    if "onceflight" in record.info:
        record.info["onceflight"].checkpoint_if_large()
