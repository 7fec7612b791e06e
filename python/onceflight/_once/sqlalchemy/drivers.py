"""Connection state that only the DBAPI driver exposes."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Any, Optional

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.util import await_only

SQLITE_LOCK_ERRORS = (5, 6)  # SQLITE_BUSY, SQLITE_LOCKED
EMPTY_WRITE = "DELETE FROM onceflight_records WHERE 0"


def is_autocommit(connection: Connection) -> bool:
    """Returns whether the connection is in ``AUTOCOMMIT`` mode."""
    driver: Any = connection.connection.dbapi_connection
    if connection.dialect.name == "sqlite":
        return getattr(driver, "isolation_level", "") is None and not in_sqlite_transaction(connection)
    # In MySQL drivers, ``autocommit`` is a setter method. Older adapters of asynchronous drivers hide the getter.
    if getter := getattr(connection.connection.driver_connection, "get_autocommit", None):
        return bool(getter())
    return getattr(driver, "autocommit", False) is True


def execute_raw(connection: Connection, *statements: str) -> Any:
    """Executes statements without SQLAlchemy's listeners, and returns the rows of the last one."""
    with closing(connection.connection.cursor()) as cursor:
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall()


def file_of(connection: Connection) -> Optional[str]:
    """Returns the path of the SQLite file. It is empty for an in-memory database, and None for a server."""
    return str(execute_raw(connection, "PRAGMA database_list")[0][2]) if connection.dialect.name == "sqlite" else None


def in_sqlite_transaction(connection: Connection) -> bool:
    """Returns whether the connection has a SQLite transaction, which may block other writers."""
    return (driver := _sqlite_driver(connection)) is not None and bool(driver.in_transaction)


def rows_changed(connection: Connection) -> int:
    """Returns how many rows a SQLite connection has changed since it was opened, including changes through raw cursors.
    Returns 0 for other databases.
    """
    return 0 if (driver := _sqlite_driver(connection)) is None else int(driver.total_changes)


def unwrap_aiosqlite(driver: Any) -> Any:
    """Returns the synchronous connection within one of aiosqlite, and any other connection unchanged."""
    return getattr(driver, "_conn", driver)


def _sqlite_driver(connection: Connection) -> Any:
    is_open = connection.dialect.name == "sqlite" and not connection.closed and not connection.invalidated
    return connection.connection.driver_connection if is_open else None


def take_write_lock(connection: Connection) -> None:
    """Waits for SQLite's write lock within the open transaction, which must not have read anything."""
    driver_error = connection.dialect.loaded_dbapi.Error
    try:
        execute_raw(connection, EMPTY_WRITE)
    except driver_error as error:
        raise DBAPIError.instance(EMPTY_WRITE, None, error, driver_error) from error


def has_write_lock(connection: Connection) -> bool:
    """Returns whether the connection holds SQLite's write lock. The check itself is a read in the open transaction."""
    return in_sqlite_transaction(connection) and bool(file_of(connection)) and _is_writing(connection, "main")


def writes_to_sqlite(connection: Connection) -> bool:
    """Returns whether the connection is writing to any of its databases, including attached and temporary ones."""
    return any(_is_writing(connection, name) for _, name, _ in execute_raw(connection, "PRAGMA database_list"))


class _StopBackup(Exception):
    """Ends a backup after its first step, with SQLite's status."""


def _is_writing(connection: Connection, database: str) -> bool:
    """Returns whether the connection has a write transaction, which Python doesn't expose.

    The check starts a backup, which changes nothing. SQLite rejects a backup step from a connection that is writing:
    https://sqlite.org/c3ref/backup_finish.html#sqlite3backupstep.
    """

    def stop(status: int, *_: int) -> None:
        raise _StopBackup(status)

    dialect = connection.dialect
    driver: Any = connection.connection.driver_connection
    module: Any = sqlite3 if dialect.is_async else dialect.loaded_dbapi
    try:  # A read comes first. If it succeeds, a rejected backup can't be caused by another connection's write.
        execute_raw(connection, f"PRAGMA {dialect.identifier_preparer.quote_identifier(database)}.schema_version")
    except module.OperationalError:  # Another writer blocks the read.
        return False
    with closing(module.connect(":memory:", check_same_thread=False)) as target:
        try:
            backup = driver.backup(target, pages=1, progress=stop, name=database)
            if dialect.is_async:
                await_only(backup)
        except _StopBackup as step:
            return step.args[0] in SQLITE_LOCK_ERRORS
        except (module.OperationalError, TypeError):
            # SQLCipher doesn't support this backup, and a driver rejects a target from another copy of SQLite.
            pass
    return True  # The check was inconclusive. The connection may be writing, so its transaction must be preserved.
