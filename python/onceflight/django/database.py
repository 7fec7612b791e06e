"""How the records' queries reach Django's own connection."""

from __future__ import annotations

import re
from contextlib import contextmanager
from typing import Iterator, TypeVar

from django.db import InterfaceError, OperationalError, connections, transaction

from .._records_in_sql import Reply, Steps, Values, run
from .conf import database

T = TypeVar("T")

_PARAMETER = re.compile(r"(?<![:\w]):([a-z_]+)")


def execute(sql: str, values: Values) -> Reply:
    sql = _PARAMETER.sub(r"%(\1)s", sql.replace("%", "%%")) if values else sql
    with connections[database()].cursor() as cursor:
        cursor.execute(sql, values or None)
        return cursor.rowcount if cursor.description is None else [tuple(row) for row in cursor.fetchall()]


def in_short_transaction(steps: Steps[T]) -> T:
    """Commits at once, unless the request is in a transaction already, as tests are."""
    with transaction.atomic(using=database()):
        return run(steps, execute)


@contextmanager
def lock_errors() -> Iterator[None]:
    """Another transaction has SQLite's file for longer than a connection waits."""
    try:
        yield
    except OperationalError as error:
        if "locked" not in str(error):
            raise
        raise Locked from error


def is_away(error: BaseException) -> bool:
    """Whether there is no connection to the database's server."""
    connection = connections[database()]
    if not isinstance(error, (OperationalError, InterfaceError)) or connection.vendor == "sqlite":
        return False
    return connection.connection is None or not connection.is_usable()


class Locked(Exception):
    pass
