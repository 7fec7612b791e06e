"""Finds out what a plain read does to a transaction at the connection's isolation level."""

from __future__ import annotations

from typing import Any

PROTECTING_LEVELS = ("REPEATABLE", "SERIALIZABLE")
"""The first words of the isolation levels above READ COMMITTED."""


def protects_reads(connection: Any) -> bool:
    """Returns whether the rows that the open transaction has read stay unchanged for it."""
    if connection.vendor == "sqlite":
        return bool(connection.connection.in_transaction)  # `LateBegin` may have delayed the transaction.
    return connection.vendor in ("postgresql", "mysql") and _level(connection).startswith(PROTECTING_LEVELS)


def read_defeats_locks(connection: Any) -> bool:
    """Returns whether a read at the start of the transaction of ``@once`` would only do harm.

    At MySQL's REPEATABLE READ, a plain read protects no row, but starts the snapshot. A view that then waits for a
    row's lock would miss what the holder has written. Within the application's own ``atomic`` block, that also happens
    without onceflight.
    """
    if connection.vendor != "mysql" or connection.savepoint_ids or connection.settings_dict["ATOMIC_REQUESTS"]:
        return False
    if connection.needs_rollback:  # A failed transaction takes no more locks, and rejects the queries below.
        return False
    # Django sets READ COMMITTED by default, so most sites need no query.
    if getattr(connection, "isolation_level", None) not in (None, "repeatable read"):
        return False
    return _level(connection) == "REPEATABLE-READ" and not _has_snapshot_isolation(connection)


def _level(connection: Any) -> str:
    """Asks the server, because its own configuration or a connection hook may set the level."""
    if connection.vendor == "postgresql":
        query = "SHOW transaction_isolation"
    else:
        has_old_name = connection.mysql_is_mariadb and connection.mysql_version < (11, 1)
        query = "SELECT @@tx_isolation" if has_old_name else "SELECT @@transaction_isolation"
    with connection.cursor() as cursor:
        cursor.execute(query)
        (level,) = cursor.fetchone()
    return str(level).upper()


def _has_snapshot_isolation(connection: Any) -> bool:
    """Returns whether MariaDB rejects a write to a row that has changed since the snapshot, which protects a read."""
    if not connection.mysql_is_mariadb:
        return False
    with connection.cursor() as cursor:
        cursor.execute("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'")  # Old versions lack this variable.
        return any(value == "ON" for _, value in cursor.fetchall())
