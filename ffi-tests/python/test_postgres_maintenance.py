"""Tests calls while maintenance locks the Postgres table for longer than ``store_timeout``."""

import asyncio
import os
import threading
import uuid
from contextlib import closing

import pytest

from stores import PATIENCE
from support import onceflight

psycopg = pytest.importorskip("psycopg")
pytestmark = pytest.mark.skipif("ONCEFLIGHT_TEST_POSTGRES" not in os.environ, reason="needs scripts/servers.sh run")

STORE_TIMEOUT = 3
TASKS = 40  # This exceeds the number of the table's threads, so some tasks have to queue.


@pytest.fixture
def url():
    server = os.environ["ONCEFLIGHT_TEST_POSTGRES"]
    schema = f"maintenance_{uuid.uuid4().hex}"
    with psycopg.connect(server, autocommit=True) as connection:
        connection.execute(f"CREATE SCHEMA {schema}")
        yield f"{server}?options=-csearch_path%3D{schema}"
        connection.execute(f"DROP SCHEMA {schema} CASCADE")


@pytest.fixture
def table(url):
    onceflight.Table(url, store_timeout=PATIENCE).close()
    with onceflight.Table(f"{url}&max_connections=4", store_timeout=STORE_TIMEOUT) as table:
        table.run("first", int)
        yield table


@pytest.fixture
def lock(url, table):
    with closing(psycopg.connect(url)) as connection:
        connection.execute("LOCK onceflight_records")
        yield connection


async def work():
    return "done"


def test_calls_without_a_timeout_outlast_the_lock(table, lock):
    results = []

    async def run_tasks():
        tasks = [table.aio.run(key, work) for key in range(TASKS)]
        results.extend(await asyncio.gather(*tasks, return_exceptions=True))

    loop = threading.Thread(target=asyncio.run, args=[run_tasks()])
    loop.start()
    threading.Timer(1.5 * STORE_TIMEOUT, lock.close).start()
    assert table.run("blocking", lambda: "done") == "done"
    loop.join()
    assert results == ["done"] * TASKS


def test_repeated_claim_reports_an_outage_at_its_timeout(table, lock):
    with pytest.raises(onceflight.StoreFailed):
        asyncio.run(table.aio.run("k", work, timeout=1.2 * STORE_TIMEOUT))
