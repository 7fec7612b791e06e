"""A worker for test_sqlite_wal.py that updates one row repeatedly: sqlite_worker.py FILE FRAMEWORK STYLE INTERVAL

It prints a line when it is ready, starts when it has read a line, and finally prints its number of checkpoints.
"""

import asyncio
import sys
from unittest import mock

JOBS = 40
MAX_WAL_LEN = 500_000

READ = "SELECT jobs FROM progress"
WRITE = "UPDATE progress SET jobs = jobs + 1, state = randomblob(100000)"
STATEMENTS = {
    "autocommit": [WRITE],
    "deferred": ["BEGIN", READ, WRITE],
    "immediate": ["BEGIN IMMEDIATE", READ, WRITE],
    "implicit": [READ, WRITE],
    "reader": [READ, f"WITH totals AS ({READ}) SELECT replace(jobs, 0, '') FROM totals", "BEGIN", READ],
}
BUSY_TIMEOUT = 60


def wait_for_start():
    print("ready", flush=True)
    input()


def in_django(file, statements):
    import django
    from django.conf import settings
    from django.db import connection

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": file, "OPTIONS": {"timeout": BUSY_TIMEOUT}}
    apps = ["django.contrib.auth", "django.contrib.contenttypes", "onceflight.django"]
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=apps)
    django.setup()
    # A block that opens the connection must remove its own wrapper, and not ours.
    with connection.execute_wrapper(lambda *_: sys.exit("the application's wrapper has remained")):
        connection.ensure_connection()
    wait_for_start()
    for _ in range(JOBS):
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
        connection.commit()
        connection.close()


def in_sqlalchemy(file, statements, **options):
    from sqlalchemy import create_engine

    engine = create_engine(f"sqlite:///{file}", connect_args={"timeout": BUSY_TIMEOUT, **options})
    use_for_once(engine)
    with engine.connect() as connection:
        work_on(connection, statements)


def in_sqlalchemy_without_pool(file, statements):
    from sqlalchemy import NullPool, create_engine

    engine = create_engine(f"sqlite:///{file}", poolclass=NullPool)
    use_for_once(engine)
    wait_for_start()
    for _ in range(JOBS):
        with engine.begin() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement).close()


async def in_aiosqlite(file, statements):
    from sqlalchemy.ext.asyncio import create_async_engine

    engine = create_async_engine(f"sqlite+aiosqlite:///{file}")
    use_for_once(engine.sync_engine)
    async with engine.connect() as connection:
        await connection.run_sync(work_on, statements)
    await engine.dispose()


def use_for_once(engine):
    """Prepares the engine as the first request to a view with ``@once`` does."""
    from onceflight._once.sqlalchemy.database import SqlalchemyDatabase

    SqlalchemyDatabase(engine)


def work_on(connection, statements):
    wait_for_start()
    for _ in range(JOBS):
        for statement in statements:
            connection.exec_driver_sql(statement).close()
        connection.commit()


def main(file, framework, style, interval):
    from onceflight._once import sqlite_wal

    sqlite_wal.HAS_WAL_RESET_BUG = True
    sqlite_wal.INLINE_CHECK_INTERVAL = float(interval)
    sqlite_wal.INLINE_MAX_WAL_LEN = MAX_WAL_LEN
    sqlite_wal.MAX_WAL_LEN = float("inf")  # No background checkpoint starts when the worker returns its connection.
    sqlite_wal.checkpoint = mock.Mock(wraps=sqlite_wal.checkpoint)
    frameworks = {
        "django": in_django,
        "sqlalchemy": in_sqlalchemy,
        "sqlalchemy without autocommit": lambda *arguments: in_sqlalchemy(*arguments, autocommit=False),
        "sqlalchemy without pool": in_sqlalchemy_without_pool,
        "aiosqlite": lambda *arguments: asyncio.run(in_aiosqlite(*arguments)),
    }
    frameworks[framework](file, STATEMENTS[style])
    print(sqlite_wal.checkpoint.call_count)


if __name__ == "__main__":
    main(*sys.argv[1:])
