"""Tests calls over a SQLite file whose write lock is rarely free."""

import sqlite3
import threading
import time
from contextlib import closing

import pytest

from capi import api
from support import onceflight

STORE_TIMEOUT = 1
BURST = 2.5 * STORE_TIMEOUT
COMMIT_INTERVAL = 0.1
MAX_STALLS = 4


@pytest.fixture
def table(tmp_path):
    with onceflight.Table(f"sqlite:{tmp_path}/keys.db", store_timeout=STORE_TIMEOUT, completed_ttl=600) as table:
        table.run("first", int)
        yield table


@pytest.fixture
def start_burst(tmp_path):
    """Returns a function that takes the write lock, and then keeps committing in the background."""
    threads = []

    def write(connection):
        until = time.monotonic() + BURST
        with closing(connection):
            while time.monotonic() < until:
                time.sleep(COMMIT_INTERVAL)
                connection.execute("INSERT INTO orders VALUES (1)")
                connection.executescript("BEGIN IMMEDIATE")  # A script commits the open transaction first.

    def start():
        connection = sqlite3.connect(tmp_path / "keys.db", timeout=60, isolation_level=None, check_same_thread=False)
        connection.executescript("PRAGMA synchronous = OFF; BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS orders (id)")
        threads.append(threading.Thread(target=write, args=(connection,)))
        threads[-1].start()

    yield start
    for thread in threads:
        thread.join()


def repeat_after_stall(scenario):
    """Repeats a scenario with a new key if a loaded machine paused the writer until it counted as stuck."""
    for attempt in range(MAX_STALLS):
        try:
            return scenario(f"job-{attempt}")
        except (onceflight.StoreFailed, onceflight.Unrecorded) as error:
            if "kept writing" in str(error):
                raise
    return scenario("job")


@pytest.mark.parametrize("stale_for", [None, 60])
def test_call_outlasts_a_burst(table, start_burst, stale_for):
    def scenario(key):
        start_burst()
        assert table.run(key, lambda: "done", stale_for=stale_for) == "done"

    repeat_after_stall(scenario)
    assert table.stats().timeouts == 0


def test_batch_is_claimed_and_saved_during_bursts(table, start_burst):
    def scenario(prefix):
        batch = [f"{prefix}-{name}" for name in "abc"]
        worked = []

        def work(keys):
            worked.extend(keys)
            start_burst()
            return keys

        start_burst()
        assert table.run_many(batch, work) == batch
        assert sorted(worked) == batch

    repeat_after_stall(scenario)


def test_stuck_writer_is_not_contention(table, tmp_path):
    with closing(sqlite3.connect(tmp_path / "keys.db", isolation_level=None)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        with pytest.raises(onceflight.StoreFailed):
            table.run("job", int)
        assert not api.last_error_is_contended()
