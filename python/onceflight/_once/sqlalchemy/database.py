"""Our own short transactions in an application's database, by SQLAlchemy.

They run on one spare connection of the process, which the application's engine opens beside its pool. So a request
that holds a connection never waits for a second one. All of this is synchronous: with an asynchronous driver, a thread
has the event loop run it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sqlite3
from concurrent.futures import wait
from contextlib import closing, contextmanager, nullcontext
from functools import lru_cache
from threading import Lock
from traceback import walk_stack
from typing import Any, Callable, Iterator, Optional, TypeVar, Union
from weakref import WeakKeyDictionary, finalize

from sqlalchemy import Connection, Engine, MetaData, TextClause, event, inspect, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.pool import ConnectionPoolEntry, Pool
from sqlalchemy.util import await_only, greenlet_spawn

from ..._common import fork
from ..sqlite_log import Log
from ..steps import Records, Reply, Steps, Values, run
from ..work import Away, Contention, Execute, is_contention

T = TypeVar("T")

MYSQL = ("mysql", "mariadb")
SQLITE_REFUSES = (5, 6)  # SQLITE_BUSY, SQLITE_LOCKED
STUCK = 2.0
"""Seconds without an end of any transaction, after which the spare connection gets a successor."""

_text: Callable[[str], TextClause] = lru_cache(maxsize=64)(text)


def on(connection: Connection) -> Execute:
    """What runs the records' queries there."""

    def execute(sql: str, values: Values) -> Reply:
        result = connection.execute(_text(sql), values)
        return [tuple(row) for row in result] if result.returns_rows else result.rowcount

    return execute


def unseen(connection: Connection, *statements: str) -> Any:
    """Executes them past SQLAlchemy's listeners, and returns the rows of the last one."""
    with closing(connection.connection.cursor()) as cursor:
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall()


def file_of(connection: Connection) -> Optional[str]:
    """That of SQLite; empty in memory."""
    return str(unseen(connection, "PRAGMA database_list")[0][2]) if connection.dialect.name == "sqlite" else None


def holds_sqlite(connection: Connection) -> bool:
    """Whether it has a transaction that may keep others from writing."""
    if connection.dialect.name != "sqlite" or connection.closed or connection.invalidated:
        return False
    driver: Any = connection.connection.driver_connection
    return bool(driver.in_transaction)


def rows_changed(connection: Connection) -> int:
    """By a connection to SQLite since it was opened, also past SQLAlchemy. 0 for any other."""
    if connection.dialect.name != "sqlite" or connection.closed or connection.invalidated:
        return 0
    driver: Any = connection.connection.driver_connection
    return int(driver.total_changes)


def has_sqlites_lock(connection: Connection) -> bool:
    """Whether it is the file's writer. Its transaction has read afterwards."""
    return holds_sqlite(connection) and bool(file_of(connection)) and _writes(connection, "main")


def writes_to_sqlite(connection: Connection) -> bool:
    """The same for any of its databases, attached and temporary ones included."""
    return any(_writes(connection, name) for _, name, _ in unseen(connection, "PRAGMA database_list"))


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
        unseen(connection, f"PRAGMA {dialect.identifier_preparer.quote_identifier(database)}.schema_version")
    except module.OperationalError:  # another writer keeps it from reading
        return False
    with closing(module.connect(":memory:", check_same_thread=False)) as target:
        try:
            backup = driver.backup(target, pages=1, progress=stop, name=database)
            if dialect.is_async:
                await_only(backup)
        except _Stepped as step:
            return step.args[0] in SQLITE_REFUSES
        except module.OperationalError:  # SQLCipher makes no such backup
            pass
    return True  # it may be, so its transaction has to stay


def is_away(error: BaseException) -> bool:
    """Whether there is no connection to the database."""
    if isinstance(error, DBAPIError):
        return error.connection_invalidated or error.statement is None and not isinstance(error.orig, sqlite3.Error)
    return isinstance(error, (OSError, PoolTimeout))


class _Spare:
    """What a process has for the database behind one pool."""

    def __init__(self, engine: Engine) -> None:
        self.pool: Optional[Pool] = engine.pool.recreate()  # with the application's driver, settings and listeners
        self.file: Optional[str] = None
        self.has_tables = False
        self._turn, self._taken, self._changing = Lock(), 0, Lock()

    @contextmanager
    def turn(self) -> Iterator[None]:
        while True:
            turn, taken = self._turn, self._taken
            if turn.acquire(timeout=STUCK):
                break
            with self._changing:
                if self._turn is turn and self._taken == taken:
                    self._turn = Lock()
        self._taken += 1
        try:
            yield
        finally:
            turn.release()


_spares: WeakKeyDictionary[Pool, _Spare] = WeakKeyDictionary()
_making = Lock()


def _start_anew() -> None:
    global _making
    _making = Lock()
    _of_parent.extend(_spares.values())
    _spares.clear()


_of_parent: list[_Spare] = []  # closing them would end the parent's connections
fork.in_child(_start_anew)


def _spare_of(engine: Engine) -> _Spare:
    with _making:
        spare = _spares.get(engine.pool)
        if spare is None:
            if engine.dialect.driver in ("pysqlite", "aiosqlite"):
                _take_over_log(engine)
            spare = _spares[engine.pool] = _Spare(engine)
            if not event.contains(engine, "engine_disposed", _dispose):
                event.listen(engine, "engine_disposed", _dispose)
            _of_engine[engine] = spare
            if not engine.dialect.is_async and spare.pool is not None:
                finalize(engine.pool, _close, spare).atexit = False
        return spare


_of_engine: WeakKeyDictionary[Engine, _Spare] = WeakKeyDictionary()


def _dispose(engine: Engine) -> None:
    if engine in _of_engine:
        _close(_of_engine.pop(engine))


def _close(spare: _Spare) -> None:
    if spare.pool is not None and spare not in _of_parent:
        spare.pool.dispose()


class SqlalchemyDatabase:
    """``bind`` is a connection where a test has one transaction around everything. ``loop``: that of the request."""

    log = logging.getLogger("onceflight.sqlalchemy")

    def __init__(self, bind: Union[Engine, Connection], loop: Optional[asyncio.AbstractEventLoop] = None) -> None:
        self.bind, self._loop = bind, loop if bind.dialect.is_async else None
        self._spare = None if isinstance(bind, Connection) else _spare_of(bind)
        self._has_tables = False
        self.locked: Optional[Connection] = None
        """The view's, while it has SQLite's lock: no other one could write."""

    @property
    def file(self) -> Optional[str]:
        return "" if self._spare is None else self._spare.file

    def call(self, function: Callable[[], T]) -> T:
        """Calls what uses the driver."""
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

    def apart(self, steps: Callable[[], Steps[T]], *, needs_transaction: bool = False) -> T:
        def once() -> T:
            if self.locked is not None:
                return self._run_locked(self.locked, steps)
            with self._connect() as connection:
                return self._run(connection, steps, needs_transaction)

        try:
            if self._spare is None or self.locked is not None:
                return self.call(once)
            with self._spare.turn():
                try:
                    return self.call(once)
                except DBAPIError as error:
                    if not error.connection_invalidated:
                        raise
                return self.call(once)  # it was idle while the server restarted. All steps may be sent again
        except Exception as error:
            cause = getattr(error, "orig", error)
            if is_contention(cause):
                raise Contention(cause) from error
            if is_away(error):
                raise Away(cause) from error
            raise

    in_background = apart

    @contextmanager
    def _connect(self) -> Iterator[Connection]:
        spare, bind = self._spare, self.bind
        if isinstance(bind, Connection):
            if not self._has_tables:  # the last test's rollback may have dropped them
                make_tables(bind)
                self._has_tables = True
            yield bind
            return
        assert spare is not None, "an engine has one"
        if spare.pool is not None and not spare.has_tables and bind.dialect.name == "sqlite":
            with _connect(bind, spare.pool) as connection:
                spare.file = file_of(connection)
            if not spare.file:  # another connection has another database
                spare.pool = None
        if not spare.has_tables:
            with _connect(bind, spare.pool) as connection:
                make_tables(connection)
            spare.has_tables = True
        with _connect(bind, spare.pool) as connection:
            yield connection

    def _run_locked(self, connection: Connection, steps: Callable[[], Steps[T]]) -> T:
        assert self._spare is not None, "it isn't a test's"
        if not self._spare.has_tables:
            run(Records("sqlite").tables(), on(connection))
            self._spare.file = file_of(connection)
        result = run(steps(), on(connection))
        connection.exec_driver_sql("COMMIT")
        connection.exec_driver_sql("BEGIN IMMEDIATE")
        return result

    def _run(self, connection: Connection, steps: Callable[[], Steps[T]], needs_transaction: bool) -> T:
        is_ours, dialect = connection is not self.bind, connection.dialect.name
        if is_ours and dialect == "postgresql" and not needs_transaction:
            connection.execution_options(isolation_level="AUTOCOMMIT")  # a statement is one round trip
            return run(steps(), on(connection))
        with short_transaction(connection, is_ours=is_ours) as execute:
            if is_ours and dialect == "postgresql":
                execute(_IMPATIENT, {})
            return run(steps(), _waiting(connection) if is_ours and dialect == "sqlite" and self.file else execute)


def _waiting(connection: Connection) -> Execute:
    """A transaction that has read can't wait for SQLite's lock. So it begins anew with its first write."""
    has_written = False

    def execute(sql: str, values: Values) -> Reply:
        nonlocal has_written
        if not has_written and not sql.startswith("SELECT"):
            has_written = True
            if holds_sqlite(connection):
                unseen(connection, "COMMIT", "BEGIN")
        return on(connection)(sql, values)

    return execute


_IMPATIENT = """SELECT set_config('lock_timeout', '1s', true),
    set_config('idle_in_transaction_session_timeout', '10s', true)"""
"""A connection that has died without a word keeps its locks for hours."""


def _connect(engine: Engine, pool: Optional[Pool]) -> Connection:
    if pool is None:
        return engine.connect()
    try:
        return Connection(engine, pool.connect())
    except engine.dialect.loaded_dbapi.Error as error:
        raise DBAPIError.instance(None, None, error, engine.dialect.loaded_dbapi.Error) from error


def commits_by_itself(connection: Connection) -> bool:
    """Whether it is in ``AUTOCOMMIT``."""
    driver: Any = connection.connection.dbapi_connection
    if connection.dialect.name == "sqlite":
        return getattr(driver, "isolation_level", "") is None and not holds_sqlite(connection)
    if hasattr(driver, "get_autocommit"):  # of MySQL, where ``autocommit`` is a method that sets it
        return bool(driver.get_autocommit())
    return getattr(driver, "autocommit", False) is True


@contextmanager
def short_transaction(connection: Connection, *, is_ours: bool) -> Iterator[Execute]:
    """It commits at once, unless the connection is in a transaction already."""
    if is_ours and connection.dialect.name != "sqlite":
        # At any higher level, a claim that meets another one is refused.
        connection.execution_options(isolation_level="READ COMMITTED")
    elif is_ours and commits_by_itself(connection):
        connection.execution_options(isolation_level="SERIALIZABLE")
    if not connection.in_transaction():
        begun: Any = connection.begin()
    else:
        begun = nullcontext() if commits_by_itself(connection) else connection.begin_nested()
    with begun:
        yield on(connection)


def make_tables(connection: Connection) -> None:
    """Makes the tables, unless they are there."""
    dialect = connection.dialect.name
    records = Records(dialect)

    def are_complete() -> bool:
        with short_transaction(connection, is_ours=False) as execute:
            return run(records.are_complete(), execute)

    if are_complete():
        return
    try:
        if dialect in MYSQL and connection.in_transaction():  # which making tables would end
            with _connect(connection.engine, _spare_of(connection.engine).pool) as other:
                return make_tables(other)
        with short_transaction(connection, is_ours=False) as execute:
            if dialect == "postgresql":
                execute("SELECT pg_advisory_xact_lock(7881299347898368)", {})
            elif dialect == "sqlite" and not holds_sqlite(connection):
                execute("BEGIN IMMEDIATE", {})  # Python's driver begins none for CREATE TABLE
            run(records.tables(), execute)
    except DBAPIError:
        if not are_complete():  # else another process has been quicker
            raise


@event.listens_for(MetaData, "after_drop")
def _drop_keys(metadata: MetaData, connection: Any, *, tables: Any = (), **_: Any) -> None:
    """A test calls ``drop_all``, and leaves no table of the application. So no order is left for keys to guard."""
    if tables and isinstance(connection, Connection) and connection.engine.pool in _spares and _is_in_test():
        left = set(inspect(connection).get_table_names()) - {"alembic_version"}
        if "onceflight_records" in left and all(name.startswith("onceflight_") for name in left):
            run(Records(connection.dialect.name).empty(), on(connection))


def _is_in_test() -> bool:
    """A shop at work may drop tables, too, and have its orders in another schema."""
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_stack(None))
    return "PYTEST_CURRENT_TEST" in os.environ or any(name in ("unittest.case", "unittest.suite") for name in modules)


def _take_over_log(engine: Engine) -> None:
    if not event.contains(engine.pool, "checkout", _is_taken):
        event.listen(engine.pool, "checkout", _is_taken)
        event.listen(engine.pool, "checkin", _is_back)


def _is_taken(connection: Any, record: ConnectionPoolEntry, _: object) -> None:
    if "onceflight" not in record.info:  # of one that was there before, too
        with closing(connection.cursor()) as cursor:
            record.info["onceflight"] = log = Log()
            log.take_over(cursor)


def _is_back(connection: Any, record: ConnectionPoolEntry) -> None:
    if "onceflight" in record.info:
        record.info["onceflight"].keep_short()
