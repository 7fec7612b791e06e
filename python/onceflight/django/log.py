"""Takes care of SQLite's write-ahead log: see ``_once/sqlite_log``."""

from __future__ import annotations

from contextlib import closing
from typing import Any

from django.core.signals import request_finished
from django.db.backends.signals import connection_created

from .._once.sqlite_log import Log
from .conf import database

_log = Log()


def watch() -> None:
    connection_created.connect(_take_over)
    request_finished.connect(_keep_short)


def _take_over(connection: Any, **_: Any) -> None:
    if connection.vendor == "sqlite" and connection.alias == database():
        with closing(connection.connection.cursor()) as cursor:
            _log.take_over(cursor)


def _keep_short(**_: Any) -> None:
    _log.keep_short()
