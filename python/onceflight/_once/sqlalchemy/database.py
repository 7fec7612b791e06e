"""Runs onceflight's short transactions through SQLAlchemy.

All of this code is synchronous. With an asynchronous driver, a worker thread submits it to the event loop.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sqlite3
from concurrent.futures import wait
from contextlib import contextmanager, nullcontext
from functools import lru_cache
from traceback import walk_stack
from typing import Any, Callable, Iterator, Optional, Union

from sqlalchemy import Connection, Engine, MetaData, TextClause, event, inspect, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.util import greenlet_spawn

from ..database import Contention, T, Unavailable, is_contention, restarting_before_write
from ..records import MYSQL, Records, Reply, Values, checked
from .drivers import execute_raw, file_of, in_sqlite_transaction, is_autocommit
from .extra import Extra, extra_of, extras

SET_TIMEOUTS = """SELECT set_config('lock_timeout', '1s', true),
    set_config('idle_in_transaction_session_timeout', '10s', true)"""
"""Without these timeouts, a dead connection would keep its locks for hours."""

_text: Callable[[str], TextClause] = lru_cache(maxsize=64)(text)


class SqlalchemyDatabase:
    """``bind`` is a connection if a test wraps everything in one transaction. ``loop`` is the request's event loop."""

    log = logging.getLogger("onceflight.sqlalchemy")
    locked: Optional[Connection] = None
    """The view's connection while it holds SQLite's write lock, since no other connection could write then."""

    def __init__(self, bind: Union[Engine, Connection], loop: Optional[asyncio.AbstractEventLoop] = None) -> None:
        self.bind, self.dialect, self._loop = bind, checked(bind.dialect.name), loop if bind.dialect.is_async else None
        self._extra = None if isinstance(bind, Connection) else extra_of(bind)
        self._has_tables = False

    @property
    def file(self) -> Optional[str]:
        return "" if self._extra is None else self._extra.file

    def call(self, function: Callable[[], T]) -> T:
        """Calls a function that uses the driver, on the event loop if the driver is asynchronous."""
        if self._loop is None:
            return function()
        if self._loop.is_closed():
            raise RuntimeError("the event loop of the database's driver is closed")
        future = asyncio.run_coroutine_threadsafe(greenlet_spawn(function), self._loop)
        while not wait([future], 1).done:
            if self._loop.is_closed():
                future.cancel()
                break
        return future.result()

    def transact(self, use: Callable[[Records], T], *, needs_transaction: bool = False) -> T:
        extra, locked = self._extra, self.locked
        try:
            if extra is None:
                return self.call(lambda: self._in_a_test(use))
            if locked is not None:
                return self.call(lambda: _on_locked_connection(extra, locked, use))
            with extra.serialized():
                try:
                    return self.call(lambda: self._on_extra(extra, use, needs_transaction))
                except DBAPIError as error:
                    if not error.connection_invalidated:
                        raise
                # The server restarted while the connection was idle. All queries are safe to repeat.
                return self.call(lambda: self._on_extra(extra, use, needs_transaction))
        except Exception as error:
            cause = getattr(error, "orig", error)
            if is_contention(cause):
                raise Contention(cause) from error
            if is_unavailable(error):
                raise Unavailable(cause) from error
            raise

    in_background = transact

    def _in_a_test(self, use: Callable[[Records], T]) -> T:
        assert isinstance(self.bind, Connection), "an engine has an extra connection"
        if not self._has_tables:  # The previous test's rollback may have dropped them.
            make_tables(self.bind)
            self._has_tables = True
        with _short_transaction(self.bind) as records:
            return use(records)

    def _on_extra(self, extra: Extra, use: Callable[[Records], T], needs_transaction: bool) -> T:
        engine = self.bind.engine
        if not extra.has_tables:
            if extra.pool is not None and self.dialect == "sqlite":
                with extra.connect(engine) as connection:
                    extra.file = file_of(connection)
                if not extra.file:  # A second in-memory connection would open a different database.
                    extra.pool = None
            with extra.connect(engine) as connection:
                make_tables(connection)
            extra.has_tables = True
        with extra.connect(engine) as connection:
            # Autocommit saves the round trips of BEGIN and COMMIT.
            if self.dialect == "postgresql" and not needs_transaction:
                return use(records_on(connection.execution_options(isolation_level="AUTOCOMMIT")))
            if self.dialect != "sqlite":  # At a higher isolation level, concurrent claims fail.
                connection.execution_options(isolation_level="READ COMMITTED")
            elif is_autocommit(connection):
                connection.execution_options(isolation_level="SERIALIZABLE")
            with _short_transaction(connection) as records:
                if self.dialect == "postgresql":
                    records.execute(SET_TIMEOUTS, {})
                return use(restarting_before_write(records, lambda: _restart(connection)) if extra.file else records)


def _on_locked_connection(extra: Extra, connection: Connection, use: Callable[[Records], T]) -> T:
    records = records_on(connection)
    if not extra.has_tables:
        records.make_tables()
        extra.file = file_of(connection)
    result = use(records)
    connection.exec_driver_sql("COMMIT")
    connection.exec_driver_sql("BEGIN IMMEDIATE")
    return result


def _restart(connection: Connection) -> None:
    if in_sqlite_transaction(connection):
        execute_raw(connection, "COMMIT", "BEGIN")


def records_on(connection: Connection) -> Records:
    def execute(sql: str, values: Values) -> Reply:
        result = connection.execute(_text(sql), values)
        return [tuple(row) for row in result] if result.returns_rows else result.rowcount

    return Records(connection.dialect.name, execute)


def is_unavailable(error: BaseException) -> bool:
    """Returns whether an error means that the database can't be reached."""
    if isinstance(error, DBAPIError):
        return error.connection_invalidated or error.statement is None and not isinstance(error.orig, sqlite3.Error)
    return isinstance(error, (OSError, PoolTimeout))


@contextmanager
def _short_transaction(connection: Connection) -> Iterator[Records]:
    """Commits on exit, unless the connection is already in a transaction."""
    if not connection.in_transaction():
        begun: Any = connection.begin()
    else:
        begun = nullcontext() if is_autocommit(connection) else connection.begin_nested()
    with begun:
        yield records_on(connection)


def make_tables(connection: Connection) -> None:
    """Creates the tables if they don't exist."""
    dialect = connection.dialect.name

    def has_tables() -> bool:
        with _short_transaction(connection) as records:
            return records.has_tables()

    if has_tables():
        return
    try:
        if dialect in MYSQL and connection.in_transaction():  # In MySQL, DDL would commit that transaction.
            with extra_of(connection.engine).connect(connection.engine) as other:
                return make_tables(other)
        with _short_transaction(connection) as records:
            if dialect == "postgresql":
                records.execute("SELECT pg_advisory_xact_lock(7881299347898368)", {})
            elif dialect == "sqlite" and not in_sqlite_transaction(connection):
                records.execute("BEGIN IMMEDIATE", {})  # Python's driver begins no transaction for CREATE TABLE.
            records.make_tables()
    except DBAPIError:
        if not has_tables():  # Another process may have created them first.
            raise


@event.listens_for(MetaData, "after_drop")
def _drop_keys(metadata: MetaData, connection: Any, *, tables: Any = (), **_: Any) -> None:
    """Deletes the records when a test's ``drop_all`` has removed all of the application's tables."""
    if tables and isinstance(connection, Connection) and connection.engine.pool in extras and _is_in_test():
        left = set(inspect(connection).get_table_names()) - {"alembic_version"}
        if "onceflight_records" in left and all(name.startswith("onceflight_") for name in left):
            records_on(connection).empty()


def _is_in_test() -> bool:
    """A production application may also drop tables, while its orders are in another schema."""
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_stack(None))
    return "PYTEST_CURRENT_TEST" in os.environ or any(name in ("unittest.case", "unittest.suite") for name in modules)
