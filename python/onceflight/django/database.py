"""How the records' queries reach Django's own connection."""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from typing import Any, Callable, Optional, TypeVar

from django.db import DatabaseError, InterfaceError, OperationalError, connections, transaction

from .._once.steps import Reply, Steps, Values, run
from .._once.work import Away, Contention, is_contention
from .conf import database

T = TypeVar("T")

_PARAMETER = re.compile(r"(?<![:\w]):([a-z_]+)")

# At any higher level, a claim that meets another one is refused. A connection that has died without a word would keep
# its locks for hours.
BEGIN = {
    "postgresql": (
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1s';"
        " SET LOCAL idle_in_transaction_session_timeout = '10s'",
    ),
    "mysql": ("SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "START TRANSACTION"),
    "sqlite": ("BEGIN",),
}


def execute(sql: str, values: Values) -> Reply:
    sql = _PARAMETER.sub(r"%(\1)s", sql.replace("%", "%%")) if values else sql
    with connections[database()].cursor() as cursor:
        cursor.execute(sql, values or None)
        return cursor.rowcount if cursor.description is None else [tuple(row) for row in cursor.fetchall()]


def file_of(connection: Any) -> Optional[str]:
    """That of SQLite; empty in memory."""
    if connection.vendor != "sqlite":
        return None
    connection.ensure_connection()
    return str(connection.connection.execute("PRAGMA database_list").fetchall()[0][2])


class DjangoDatabase:
    """The request's own connection has no transaction before its view, nor after it. Except in tests."""

    log = logging.getLogger("onceflight.django")

    def __init__(self) -> None:
        connection = connections[database()]
        self.file = "" if connection.in_atomic_block else file_of(connection)

    def apart(self, steps: Callable[[], Steps[T]], *, needs_transaction: bool = False) -> T:
        try:
            return _in_short_transaction(steps())
        except (DatabaseError, InterfaceError) as error:
            if is_contention(error.__cause__):
                raise Contention(error) from error
            if is_away(error):
                raise Away(error) from error
            raise

    def in_background(self, steps: Callable[[], Steps[T]]) -> T:
        try:
            return self.apart(steps)
        except (OperationalError, InterfaceError) as error:
            raise Away(error) from error
        finally:
            connections[database()].close()  # it is this thread's


def _in_short_transaction(steps: Steps[T]) -> T:
    connection = connections[database()]
    if not connection.get_autocommit():
        with transaction.atomic(using=database()):
            return run(steps, execute)
    try:
        for statement in BEGIN[connection.vendor]:
            execute(statement, {})
        result = run(steps, execute)
        execute("COMMIT", {})
    except BaseException:
        try:
            execute("ROLLBACK", {})
        except (DatabaseError, InterfaceError):
            if connection.vendor != "sqlite":
                connection.close()
                with suppress(DatabaseError):  # as Django does after a rollback that has failed
                    connection.connect()
        raise
    return result


def is_away(error: BaseException) -> bool:
    """Whether there is no connection to the database's server."""
    connection = connections[database()]
    if not isinstance(error, (OperationalError, InterfaceError)) or connection.vendor == "sqlite":
        return False
    return connection.connection is None or not connection.is_usable()
