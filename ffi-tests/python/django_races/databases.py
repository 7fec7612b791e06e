"""Creates the site's database, and finds out whether a connection waits for a lock in it.

Other tests share the servers, so each query concerns one connection. No lock times out during a race, because the
outcome would then depend on the machine's speed.
"""

import os
import re
import sqlite3
import tempfile
import uuid
from contextlib import closing, contextmanager
from urllib.parse import unquote, urlsplit

from capi import PATIENCE


class Sqlite:
    engine = "django.db.backends.sqlite3"
    url_variable = None
    levels = {
        "deferred": {"timeout": PATIENCE},
        "immediate": {"timeout": PATIENCE, "transaction_mode": "IMMEDIATE"},
    }

    @contextmanager
    def created(self):
        """Yields Django's settings for a temporary database."""
        with tempfile.TemporaryDirectory() as directory, closing(sqlite3.connect(f"{directory}/site.db")) as admin:
            admin.execute("PRAGMA journal_mode = WAL")
            yield {"NAME": f"{directory}/site.db"}

    def watch(self, driver_connection):
        """Returns the value that identifies this connection in ``waits_for``."""
        driver_connection.execute("PRAGMA synchronous = OFF")
        return SqliteTrace(driver_connection)

    def waits_for(self, waiter, holder):
        return waiter.is_writing and holder.has_write_lock


class SqliteTrace:
    """Follows the statements of a connection, because SQLite doesn't show who waits for its write lock."""

    def __init__(self, driver_connection):
        self.is_writing = False
        self._has_written = False
        self._connection = driver_connection
        driver_connection.set_trace_callback(self._note_statement)

    @property
    def has_write_lock(self):
        return self._has_written and self._connection.in_transaction

    def _note_statement(self, sql):
        self.is_writing = sql.lstrip().startswith(("BEGIN IMMEDIATE", "INSERT", "UPDATE", "DELETE"))
        self._has_written = self.is_writing or self.has_write_lock


class Server:
    drop_options = ""

    @contextmanager
    def created(self):
        name = f"race_{uuid.uuid4().hex}"
        with closing(self.connect()) as admin:
            self.cursor = admin.cursor()
            self.cursor.execute(f"CREATE DATABASE {name}")
            try:
                yield {"NAME": name, **{option.upper(): value for option, value in self.address().items()}}
            finally:
                self.cursor.execute(f"DROP DATABASE {name} {self.drop_options}")

    def address(self):
        url = urlsplit(os.environ[self.url_variable])
        return {"host": url.hostname, "port": url.port, "user": url.username, "password": unquote(url.password or "")}


class Postgres(Server):
    engine = "django.db.backends.postgresql"
    url_variable = "ONCEFLIGHT_TEST_POSTGRES"
    drop_options = "WITH (FORCE)"
    # These are the values of psycopg's `IsolationLevel`.
    REPEATABLE_READ = 3
    SERIALIZABLE = 4
    levels = {"rc": {}, "rr": {"isolation_level": REPEATABLE_READ}, "ser": {"isolation_level": SERIALIZABLE}}

    def connect(self):
        import psycopg

        return psycopg.connect(**self.address(), autocommit=True)

    def watch(self, driver_connection):
        return driver_connection.info.backend_pid

    def waits_for(self, waiter, holder):
        (blockers,) = self.cursor.execute("SELECT pg_blocking_pids(%s)", [waiter]).fetchone()
        return holder in blockers


def mariadb_options(level=None, server_level="REPEATABLE READ", snapshot_isolation="OFF"):
    """Without a ``level``, Django keeps ``server_level``. The default of snapshot isolation depends on the version."""
    statements = [
        f"SET SESSION TRANSACTION ISOLATION LEVEL {server_level}",
        f"SET innodb_snapshot_isolation = {snapshot_isolation}",
        f"SET innodb_lock_wait_timeout = {PATIENCE}",
    ]
    return {"isolation_level": level, "init_command": "; ".join(statements)}


class Mariadb(Server):
    engine = "django.db.backends.mysql"
    url_variable = "ONCEFLIGHT_TEST_MYSQL"
    levels = {
        "rc": mariadb_options("read committed"),
        "rr": mariadb_options("repeatable read"),
        "ser": mariadb_options("serializable"),
        "server-rc": mariadb_options(server_level="READ COMMITTED"),
        "server-rr": mariadb_options(server_level="REPEATABLE READ"),
        "server-ser": mariadb_options(server_level="SERIALIZABLE"),
        "rr-snapshot": mariadb_options("repeatable read", snapshot_isolation="ON"),
    }

    def connect(self):
        import MySQLdb

        return MySQLdb.connect(**self.address(), autocommit=True, use_unicode=False)

    def has_snapshot_isolation(self):
        with closing(self.connect()) as admin:
            return admin.cursor().execute("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'") > 0

    def watch(self, driver_connection):
        return driver_connection.thread_id()

    def waits_for(self, waiter, holder):
        # The table INNODB_TRX is a cache, which is not refreshed while somebody polls it.
        self.cursor.execute("SHOW ENGINE INNODB STATUS")
        _, _, status = self.cursor.fetchone()
        _, _, transactions = status.partition(b"LIST OF TRANSACTIONS")  # The last deadlock precedes this list.
        return re.search(rb"LOCK WAIT .*\n\w+ thread id %d," % waiter, transactions) is not None


DATABASES = {"sqlite": Sqlite(), "postgresql": Postgres(), "mysql": Mariadb()}
