"""Keeps a failed foreground refresh from silently rolling back its caller's transaction.

That caller gets the stale result instead of the error. If the error has ended its transaction, the caller would go on
and report success, because Postgres turns the commit into a rollback, and other databases commit only what follows.

Django's transactions are known in advance, so on Postgres the refresh runs in a savepoint of each. Any other connection
is found only through the error's traceback. If a transaction is lost, the caller gets the error, as without a cache.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Iterator
from contextlib import ExitStack
from traceback import walk_stack, walk_tb
from typing import TYPE_CHECKING, Any, Callable

from .._values.callee import MAX_CHAIN_LEN, finished
from .._values.third_party import imported_class
from .open_transaction import open_connections

if TYPE_CHECKING:
    from .background import Refresh

POSTGRES_IN_ERROR = 3
"""libpq's ``PQTRANS_INERROR``."""
PROBE_TIMEOUT = 5.0
"""The seconds within which a connection of asyncpg must show that it is usable."""

# After these errors, the database may have rolled back the whole transaction, and the connection shows no sign of it.
MYSQL_ROLLBACKS = (1020, 1213)  # ER_CHECKREAD, ER_LOCK_DEADLOCK
SQLITE_ROLLBACKS = ("database or disk is full", "disk I/O error", "interrupted")


def call_refresh(refresh: Refresh, fn: Callable[[], Any]) -> Any:
    """Calls the work of a refresh, and takes its fallback away if it fails and has lost a transaction."""
    try:
        return _call_in_savepoints(fn)
    except Exception as error:
        if has_lost_transaction(error):
            refresh.has_fallback = False
        raise


async def await_refresh(refresh: Refresh, fn: Callable[[], Awaitable[Any]]) -> Any:
    """The async form of ``call_refresh``. The check cannot wait until the lead is settled, because a pool may have
    given the connection to another task by then.
    """
    try:
        return await finished(fn)
    except Exception as error:
        if has_lost_transaction(error) or await has_aborted_asyncpg(error):
            refresh.has_fallback = False
        raise


def _call_in_savepoints(fn: Callable[[], Any]) -> Any:
    """Other databases need none for a failed query. On SQLite, it would take the write lock under ``@once``."""
    connections = [each for each in open_connections() if each.vendor == "postgresql" and not _needs_rollback(each)]
    with ExitStack() as savepoints:
        for connection in connections:
            savepoints.enter_context(sys.modules["django.db.transaction"].atomic(connection.alias))
        try:
            return fn()
        except Exception:
            # The work's earlier writes, such as a new refresh token, stay unless its transaction is unusable.
            for connection in filter(_needs_rollback, connections):
                connection.set_rollback(True)
            savepoints.close()
            raise


def _needs_rollback(django_connection: Any) -> bool:
    return bool(django_connection.needs_rollback) or _is_in_error(django_connection.connection)


def _is_in_error(driver_connection: Any) -> bool:
    """Returns whether this is a connection of psycopg 2 or 3 whose transaction is aborted."""
    return getattr(getattr(driver_connection, "info", None), "transaction_status", None) == POSTGRES_IN_ERROR


def has_lost_transaction(error: BaseException) -> bool:
    if any(map(_needs_rollback, open_connections())):
        return True
    return any(map(_implies_rollback, _chain(error))) or any(_is_lost(each, error) for each in _receivers(error))


def _implies_rollback(error: BaseException) -> bool:
    """Covers the drivers that leave no connection in a traceback, or whose connections have no error state."""
    driver = type(error).__module__.partition(".")[0]
    if driver == "psycopg2":
        return _is_in_error(getattr(getattr(error, "cursor", None), "connection", None))
    if driver in ("MySQLdb", "pymysql", "asyncmy", "mysql"):
        return bool(error.args) and error.args[0] in MYSQL_ROLLBACKS
    return driver in ("sqlite3", "pysqlite3") and str(error) in SQLITE_ROLLBACKS


def _is_lost(receiver: Any, error: BaseException) -> bool:
    """Returns whether this object, one of whose methods has raised the error, has a transaction that cannot commit."""
    if _is_a(receiver, "sqlalchemy.orm", "Session"):  # After a failed flush, `with session.begin()` ends silently.
        return not receiver.is_active
    if _is_a(receiver, "django.db.backends.utils", "CursorWrapper"):  # A task's queries run on another thread.
        return bool(receiver.db.in_atomic_block and receiver.db.needs_rollback)
    if not _is_a(receiver, "psycopg", "Connection", "AsyncConnection", "Cursor", "AsyncCursor"):
        return False
    connection = receiver.connection
    if not connection.broken:
        return _is_in_error(connection)
    # Other drivers fail to commit on a broken connection, but the `with` blocks of psycopg 3 end silently.
    had_transaction = not connection.autocommit or getattr(connection, "_num_transactions", 0) > 0
    return had_transaction and not _belongs_to_work(connection, error)


def _belongs_to_work(connection: Any, error: BaseException) -> bool:
    """Returns whether a local variable of the work refers to the connection, and none of its callers' does."""

    def is_local_of(frame: Any) -> bool:
        is_driver = frame.f_globals.get("__name__", "").startswith("psycopg")
        return not is_driver and any(value is connection for value in frame.f_locals.values())

    in_work = any(is_local_of(frame) for each in _chain(error) for frame, _ in walk_tb(each.__traceback__))
    callers = walk_stack(error.__traceback__.tb_frame) if error.__traceback__ else ()
    return in_work and not any(is_local_of(frame) for frame, _ in callers)


async def has_aborted_asyncpg(error: BaseException) -> bool:
    """asyncpg reports only whether a transaction is open, so a query has to show whether it is usable."""
    for connection in set(map(_asyncpg_connection, _receivers(error))):
        if connection is None or connection.is_closed() or not connection.is_in_transaction():
            continue
        try:
            await connection.execute("SELECT 1", timeout=PROBE_TIMEOUT)
        except Exception:
            return True
    return False


def _asyncpg_connection(receiver: Any) -> Any:
    if _is_a(receiver, "asyncpg.connresource", "ConnectionResource"):  # This is a prepared statement or a cursor.
        return getattr(receiver, "_connection", None)
    return receiver if _is_a(receiver, "asyncpg", "Connection") else None


def _is_a(value: Any, module: str, *names: str) -> bool:
    """``isinstance`` is avoided, because it would evaluate a lazy proxy."""
    return any(issubclass(type(value), imported_class(module, name)) for name in names)


def _receivers(error: BaseException) -> list[Any]:
    """Returns the ``self`` of each method through which the error or one of its causes has passed."""
    return [frame.f_locals.get("self") for each in _chain(error) for frame, _ in walk_tb(each.__traceback__)]


def _chain(error: BaseException) -> Iterator[BaseException]:
    """Yields the error, its causes and the members of its groups."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending and len(seen) < MAX_CHAIN_LEN:
        found = pending.pop()
        if found is None or id(found) in seen:
            continue
        seen.add(id(found))
        yield found
        pending += found.__cause__, found.__context__
        if _is_a(found, "builtins", "BaseExceptionGroup"):
            pending += getattr(found, "exceptions", ())
