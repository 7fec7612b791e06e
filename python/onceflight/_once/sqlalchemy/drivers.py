"""What only the driver knows about a connection."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Any, Optional

from sqlalchemy import Connection
from sqlalchemy.util import await_only

SQLITE_LOCK_ERRORS = (5, 6)  # SQLITE_BUSY, SQLITE_LOCKED


def is_autocommit(connection: Connection) -> bool:
    """Whether it is in ``AUTOCOMMIT``."""
    driver: Any = connection.connection.dbapi_connection
    if connection.dialect.name == "sqlite":
        return getattr(driver, "isolation_level", "") is None and not in_sqlite_transaction(connection)
    if hasattr(driver, "get_autocommit"):  # of MySQL, where ``autocommit`` is a method that sets it
        return bool(driver.get_autocommit())
    return getattr(driver, "autocommit", False) is True


def execute_raw(connection: Connection, *statements: str) -> Any:
    """Executes them past SQLAlchemy's listeners, and returns the rows of the last one."""
    with closing(connection.connection.cursor()) as cursor:
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall()


def file_of(connection: Connection) -> Optional[str]:
    """That of SQLite; empty in memory."""
    return str(execute_raw(connection, "PRAGMA database_list")[0][2]) if connection.dialect.name == "sqlite" else None


def in_sqlite_transaction(connection: Connection) -> bool:
    """Whether it has a transaction that may keep others from writing."""
    return (driver := _sqlite(connection)) is not None and bool(driver.in_transaction)


def rows_changed(connection: Connection) -> int:
    """By a connection to SQLite since it was opened, also past SQLAlchemy. 0 for any other."""
    return 0 if (driver := _sqlite(connection)) is None else int(driver.total_changes)


def _sqlite(connection: Connection) -> Any:
    is_open = connection.dialect.name == "sqlite" and not connection.closed and not connection.invalidated
    return connection.connection.driver_connection if is_open else None


def has_write_lock(connection: Connection) -> bool:
    """Whether it is the file's writer. Its transaction has read afterwards."""
    return in_sqlite_transaction(connection) and bool(file_of(connection)) and _writes(connection, "main")


def writes_to_sqlite(connection: Connection) -> bool:
    """Whether it is the writer of any of its databases, attached and temporary ones included."""
    return any(_writes(connection, name) for _, name, _ in execute_raw(connection, "PRAGMA database_list"))


class _Stepped(Exception):
    """Ends a backup after its first step, with SQLite's status."""


def _writes(connection: Connection, database: str) -> bool:
    """Python doesn't tell. But SQLite refuses a step of a backup from a connection that writes, and a backup only
    reads: https://sqlite.org/c3ref/backup_finish.html#sqlite3backupstep."""

    def stop(status: int, *_: int) -> None:
        raise _Stepped(status)

    dialect = connection.dialect
    driver: Any = connection.connection.driver_connection
    module: Any = sqlite3 if dialect.is_async else dialect.loaded_dbapi
    try:  # once it has read, no other writer can be the reason for a refusal
        execute_raw(connection, f"PRAGMA {dialect.identifier_preparer.quote_identifier(database)}.schema_version")
    except module.OperationalError:  # another writer keeps it from reading
        return False
    with closing(module.connect(":memory:", check_same_thread=False)) as target:
        try:
            backup = driver.backup(target, pages=1, progress=stop, name=database)
            if dialect.is_async:
                await_only(backup)
        except _Stepped as step:
            return step.args[0] in SQLITE_LOCK_ERRORS
        except module.OperationalError:  # SQLCipher makes no such backup
            pass
    return True  # it may be, so its transaction has to stay
