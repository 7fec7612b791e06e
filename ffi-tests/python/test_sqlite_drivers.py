"""Tests the checkpoints of ``@once`` beside pysqlite3, a driver that bundles its own copy of SQLite."""

import sqlite3
import sys
from contextlib import closing

import pytest
import sqlite_driver_worker
from sqlite_driver_worker import ORDERS

from support import PATIENCE, python

DEFAULT_AUTOCHECKPOINT = 1000


def run_worker(folder, framework, setup):
    """Returns the number of orders that have survived the worker, and its ``wal_autocheckpoint``."""
    file = str(folder / "shop.db")
    # No connection stays open here, because its lock would keep the worker from deleting the WAL.
    with closing(sqlite3.connect(file)) as connection:
        connection.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (picture)")
    worker = python(sqlite_driver_worker.__file__, file, framework, setup, program=sys.executable)
    try:
        autocheckpoint, errors = worker.communicate(timeout=PATIENCE)
    finally:
        worker.kill()
    assert worker.returncode == 0, errors
    with closing(sqlite3.connect(file)) as connection:
        (orders,) = connection.execute("SELECT count(*) FROM orders").fetchone()
    return orders, int(autocheckpoint)


@pytest.mark.parametrize(
    ("framework", "setup"),
    [
        ("sqlalchemy", "module"),
        ("sqlalchemy", "creator"),
        ("sqlalchemy", "replaced after onceflight"),
        ("aiosqlite", "replaced after onceflight"),
        ("aiosqlite", "replaced after the framework"),
        ("django", "replaced after onceflight"),
        ("django", "replaced after the framework"),
    ],
)
def test_another_copy_of_sqlite_keeps_its_orders_and_its_checkpoints(tmp_path, framework, setup):
    assert run_worker(tmp_path, framework, setup) == (ORDERS, DEFAULT_AUTOCHECKPOINT)


@pytest.mark.parametrize("framework", ["sqlalchemy", "aiosqlite", "django"])
def test_a_copy_that_replaces_sqlite3_everywhere_gets_manual_checkpoints(tmp_path, framework):
    assert run_worker(tmp_path, framework, "replaced first") == (ORDERS, 0)
