"""Tests that a failed foreground refresh never rolls back its caller's transaction silently."""

import asyncio
import json
import sqlite3
import sys
import threading
import unittest
from contextlib import closing

import asyncpg
import psycopg
import psycopg2
import sqlalchemy
from databases import mysql, needs_mysql, needs_postgres, postgres
from sqlalchemy import exc, orm, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from onceflight import Table

from stores import PATIENCE
from support import Thread, python

FAILS = "SELECT 1 / 0"
DISCONNECTS = "SELECT pg_terminate_backend(pg_backend_pid())"
LONG = 3600
STALE = "stale"


def stale_table():
    """Each call refreshes the result of "rate", which is due for that as soon as it is cached."""
    table = Table(completed_ttl=LONG, renew_before=LONG, stale_for=LONG)
    table.run("rate", lambda: STALE)
    return table


def rate(work):
    return stale_table().run("rate", work)


async def rate_async(work):
    return await stale_table().aio.run("rate", work)


def plain_url(case):
    return postgres(type(case)).set(drivername="postgresql").render_as_string(hide_password=False)


@needs_postgres
class Psycopg(unittest.TestCase):
    def connect(self, driver=psycopg, **options):
        connection = driver.connect(plain_url(self), **options)
        self.addCleanup(connection.close)
        return connection

    def test_aborted_transaction_raises(self):
        for driver in (psycopg, psycopg2):
            with self.subTest(driver.__name__), self.assertRaises(driver.DataError):
                cursor = self.connect(driver).cursor()
                rate(lambda: cursor.execute(FAILS))

    def test_wrapped_error_raises(self):
        connection = self.connect()

        def load():
            try:
                connection.execute(FAILS)
            except psycopg.Error:
                raise LookupError("no rate") from None

        self.assertRaises(LookupError, rate, load)

    def test_error_raises_with_renew_before_alone(self):
        table = Table(completed_ttl=LONG, renew_before=LONG)
        table.run("rate", lambda: STALE)
        connection = self.connect()
        self.assertRaises(psycopg.DataError, table.run, "rate", lambda: connection.execute(FAILS))

    def test_lost_connection_of_the_caller_raises(self):
        for autocommit in (False, True):
            connection = self.connect(autocommit=autocommit)
            with self.subTest(autocommit), self.assertRaises(psycopg.OperationalError), connection.transaction():
                rate(lambda: connection.execute(DISCONNECTS))

    def test_stale_result_is_served_if_no_transaction_of_the_caller_is_lost(self):
        def on_own_connection(statement):
            with psycopg.connect(plain_url(self)) as own:
                own.execute(statement)

        for statement in (FAILS, DISCONNECTS):
            shared = self.connect(autocommit=True)
            with self.subTest(statement), self.assertLogs("onceflight"):
                self.assertEqual(rate(lambda: shared.execute(statement)), STALE)
                self.assertEqual(rate(lambda: on_own_connection(statement)), STALE)


@needs_postgres
class Tasks(unittest.IsolatedAsyncioTestCase):
    async def connect(self):
        connection = await asyncpg.connect(plain_url(self).partition("?")[0])
        self.addAsyncCleanup(connection.close)
        return connection

    async def test_aborted_transaction_of_psycopg_raises(self):
        async with await psycopg.AsyncConnection.connect(plain_url(self)) as connection:
            with self.assertRaises(psycopg.DataError):
                await rate_async(lambda: connection.execute(FAILS))

    async def test_aborted_transaction_of_asyncpg_raises(self):
        connection = await self.connect()
        for work, error in (
            (lambda: connection.fetchval(FAILS), asyncpg.DivisionByZeroError),
            (lambda: connection.fetchval("SELECT pg_sleep(60)", timeout=0.2), asyncio.TimeoutError),
        ):
            with self.subTest(error), self.assertRaises(error):
                async with connection.transaction():
                    await rate_async(work)

    async def test_aborted_transaction_of_sqlalchemy_on_asyncpg_raises(self):
        engine = create_async_engine(postgres(type(self)).set(drivername="postgresql+asyncpg", query={}))
        self.addAsyncCleanup(engine.dispose)

        async def on_own_session():
            async with AsyncSession(engine) as own:
                await own.execute(text(FAILS))

        async with AsyncSession(engine) as session:
            with self.assertLogs("onceflight"):
                self.assertEqual(await rate_async(on_own_session), STALE)
            with self.assertRaises(exc.DBAPIError):
                await rate_async(lambda: session.execute(text(FAILS)))

    async def test_stale_result_is_served_if_asyncpg_can_commit(self):
        connection = await self.connect()

        async def in_savepoint():
            async with connection.transaction():
                await connection.fetchval(FAILS)

        with self.assertLogs("onceflight"):
            self.assertEqual(await rate_async(lambda: connection.fetchval(FAILS)), STALE)
            async with connection.transaction():
                self.assertEqual(await rate_async(in_savepoint), STALE)


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True, autoincrement=False)
    item: orm.Mapped[str] = orm.mapped_column(sqlalchemy.String(20))


class Sqlalchemy(unittest.TestCase):
    def engine(self, url):
        engine = sqlalchemy.create_engine(url)
        self.addCleanup(engine.dispose)
        Base.metadata.create_all(engine)
        return engine

    def test_failed_flush_raises(self):
        with self.assertRaises(exc.IntegrityError), orm.Session(self.engine("sqlite://")) as session, session.begin():
            session.add(Order(id=1, item=None))
            rate(lambda: session.query(Order).count())

    def test_failed_flush_in_a_batch_raises_although_its_error_is_cached(self):
        table = Table(completed_ttl=LONG, stale_for=LONG)
        table.run("rate", lambda: STALE, ttl=0.001)
        with orm.Session(self.engine("sqlite://")) as session, self.assertRaises(exc.IntegrityError), session.begin():
            session.add(Order(id=1, item=None))
            # The function is called once the result is stale.
            while session.is_active:
                table.run_many(["rate"], lambda _: [session.query(Order).count()], error_ttl={Exception: LONG})

    def test_error_that_spares_the_transaction_gives_the_stale_result(self):
        with orm.Session(self.engine("sqlite://")) as session, self.assertLogs("onceflight"):
            self.assertEqual(rate(lambda: session.execute(text("SELECT * FROM missing"))), STALE)

    @needs_postgres
    def test_order_is_never_lost_silently_on_postgres(self):
        for driver in ("psycopg", "psycopg2"):
            engine = self.engine(postgres(type(self)).set(drivername=f"postgresql+{driver}"))
            for statement in (FAILS, DISCONNECTS):
                with self.subTest(driver=driver, statement=statement), self.assertRaises(exc.SQLAlchemyError):
                    with orm.Session(engine) as session, session.begin():
                        session.add(Order(id=1, item="tea"))
                        session.flush()
                        rate(lambda: session.execute(text(statement)))

    @needs_mysql
    def test_deadlock_on_mysql_raises(self):
        for first, driver in ((0, "pymysql"), (2, "mysqldb")):
            engine = self.engine(mysql(type(self)).set(drivername=f"mysql+{driver}"))
            both_have_a_row = threading.Barrier(2)

            def order(mine, other):
                try:
                    with engine.begin() as connection:
                        connection.execute(text(f"INSERT INTO orders VALUES ({mine}, 'tea')"))
                        both_have_a_row.wait(PATIENCE)
                        rate(lambda: connection.execute(text(f"SELECT id FROM orders WHERE id = {other} FOR UPDATE")))
                except exc.OperationalError:
                    return []
                return [mine]

            threads = Thread(order, first, first + 1), Thread(order, first + 1, first)
            confirmed = [number for thread in threads for number in thread.result()]
            with self.subTest(driver), engine.connect() as connection:
                saved = connection.scalars(text(f"SELECT id FROM orders WHERE id >= {first}")).all()
                self.assertEqual((confirmed, len(saved)), (saved, 1))


class Sqlite(unittest.TestCase):
    def test_full_database_raises(self):
        with closing(sqlite3.connect(":memory:")) as connection:
            connection.executescript("CREATE TABLE orders (item); PRAGMA max_page_count = 3")
            connection.execute("INSERT INTO orders VALUES ('tea')")
            with self.assertRaisesRegex(sqlite3.OperationalError, "full"):
                rate(lambda: connection.execute("INSERT INTO orders VALUES (zeroblob(100000))"))


DJANGO = """
import json, logging, sys
import django
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from onceflight import Table

settings.configure(DATABASES={"default": json.loads(sys.argv[1])})
django.setup()
logging.disable()
from django.db import Error, connection, transaction

def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None

def fail():
    raise ConnectionError

def fail_like_a_model():
    with transaction.mark_for_rollback_on_error():
        execute("SELECT * FROM missing")

FAILURES = {
    "api": fail,
    "query": lambda: execute("SELECT * FROM missing"),
    "model": fail_like_a_model,
    "task": fail_like_a_model,
    "disconnect": lambda: execute("SELECT pg_terminate_backend(pg_backend_pid())"),
}
execute("CREATE TABLE writes (name text)")
table = Table(completed_ttl=3600, renew_before=3600, stale_for=3600)
for name in sys.argv[2:]:
    def refresh():
        execute("INSERT INTO writes VALUES ('token')")
        FAILURES[name]()

    table.run(name, lambda: "stale")
    try:
        with transaction.atomic():
            execute("INSERT INTO writes VALUES ('order')")
            if name == "task":
                outcome = async_to_sync(table.aio.run)(name, sync_to_async(refresh))
            else:
                outcome = table.run(name, refresh)
    except Error:
        outcome = "error"
    print(name, outcome, *sorted(row[0] for row in execute("SELECT name FROM writes")))
    execute("DELETE FROM writes")
"""


class Django(unittest.TestCase):
    def assert_outcomes(self, database, expected):
        """Each line has the kind of failure, what the caller got, and the rows that were committed."""
        failures = [line.split()[0] for line in expected]
        with python("-c", DJANGO, json.dumps(database), *failures, program=sys.executable) as child:
            out, err = child.communicate(timeout=PATIENCE)
        self.assertEqual((out.splitlines(), err), (expected, ""))

    def test_on_sqlite(self):
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        expected = ["api stale order token", "query stale order token", "model error", "task error"]
        self.assert_outcomes(database, expected)

    @needs_postgres
    def test_on_postgres(self):
        url = postgres(type(self))
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.database, "OPTIONS": dict(url.query)}
        database.update(USER=url.username, PASSWORD=url.password, HOST=url.host, PORT=url.port)
        expected = ["api stale order token", "query stale order", "model stale order", "task error", "disconnect error"]
        self.assert_outcomes(database, expected)


if __name__ == "__main__":
    unittest.main()
