"""A worker for test_sqlite_drivers.py that saves orders: sqlite_driver_worker.py FILE FRAMEWORK SETUP

SETUP says how the process uses pysqlite3. The worker prints its connection's ``wal_autocheckpoint``, and exits
without closing the connection, because closing would copy even a deleted WAL into the file.
"""

import asyncio
import os
import sys
from importlib import import_module

import pysqlite3
from sqlite_worker import use_for_once

ORDERS = 5
ORDER = "INSERT INTO orders VALUES (randomblob(1000))"
AUTOCHECKPOINT = "PRAGMA wal_autocheckpoint"
DRIVER_MODULES = {"django": "django.db.backends.sqlite3.base", "aiosqlite": "aiosqlite"}


def exit_with(autocheckpoint):
    print(autocheckpoint, flush=True)
    os._exit(0)


def in_django(file):
    import django
    from django.conf import settings
    from django.db import connection

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": file}
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["onceflight.django"])
    django.setup()
    cursor = connection.cursor()
    for _ in range(ORDERS):
        cursor.execute(ORDER)
    exit_with(cursor.execute(AUTOCHECKPOINT).fetchone()[0])


def in_sqlalchemy(file, setup):
    from sqlalchemy import create_engine

    options = {"module": {"module": pysqlite3}, "creator": {"creator": lambda: pysqlite3.connect(file)}}
    engine = create_engine(f"sqlite:///{file}", **options.get(setup, {}))
    use_for_once(engine)
    save_orders(engine.connect())


async def in_aiosqlite(file):
    from sqlalchemy.ext.asyncio import create_async_engine

    engine = create_async_engine(f"sqlite+aiosqlite:///{file}")
    use_for_once(engine.sync_engine)
    async with engine.connect() as connection:
        await connection.run_sync(save_orders)


def save_orders(connection):
    from onceflight._once.sqlalchemy.drivers import has_write_lock

    for _ in range(ORDERS):
        connection.exec_driver_sql(ORDER)
        assert has_write_lock(connection)
        connection.commit()
    exit_with(connection.exec_driver_sql(AUTOCHECKPOINT).scalar())


def main(file, framework, setup):
    if setup == "replaced after the framework":
        import_module(DRIVER_MODULES[framework])
    elif setup == "replaced after onceflight":
        import_module("onceflight.django.database" if framework == "django" else "onceflight.sqlalchemy")
    if setup.startswith("replaced"):
        sys.modules["sqlite3"] = pysqlite3

    from onceflight._once import sqlite_wal

    sqlite_wal.HAS_WAL_RESET_BUG = True
    sqlite_wal.INLINE_CHECK_INTERVAL = 0
    sqlite_wal.INLINE_MAX_WAL_LEN = 1
    if framework == "django":
        in_django(file)
    elif framework == "sqlalchemy":
        in_sqlalchemy(file, setup)
    else:
        asyncio.run(in_aiosqlite(file))


if __name__ == "__main__":
    main(*sys.argv[1:])
