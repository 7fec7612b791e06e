"""Kills workers with several dedicated connections: under gevent, with an async engine, and behind PgBouncer."""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import crash_harness
import pytest
from pooled_shop import Database, needs_servers

from capi import ROOT

pytestmark = [needs_servers, pytest.mark.nightly]

SERVERS = {
    "gevent": "gunicorn --bind 127.0.0.1:{port} --workers 2 --worker-class gevent pooled_shop:crashing_app()",
    "uvicorn": "uvicorn --port {port} --workers 2 --factory pooled_shop:crashing_app",
}
PGBOUNCER_SETTINGS = """
[databases]
* = host=127.0.0.1 port={server_port} user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
"""


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


def behind_pgbouncer(database, folder):
    """Starts a pooler that ends with the database, and returns its URL."""
    port, settings = crash_harness.free_port(), folder / "pgbouncer.ini"
    settings.write_text(PGBOUNCER_SETTINGS.format(server_port=database.url.port, port=port))
    user = ["-u", "nobody"] if os.geteuid() == 0 else []
    database.enter_context(running(["/usr/sbin/pgbouncer", "-q", *user, settings]))
    return database.url.set(port=port)


@pytest.mark.parametrize(
    "server, driver, has_pooler",
    [
        ("gevent", "postgresql+psycopg", False),
        ("gevent", "postgresql+psycopg", True),
        ("gevent", "mysql+pymysql", False),
        ("uvicorn", "postgresql+asyncpg", False),
        ("uvicorn", "postgresql+psycopg_async", True),
    ],
)
def test_killed_workers_charge_each_order_at_most_once(tmp_path, server, driver, has_pooler):
    port, charges = crash_harness.free_port(), tmp_path / "charges.txt"
    with Database(driver) as database:
        url = behind_pgbouncer(database, tmp_path) if has_pooler else database.url
        variables = {
            "PYTHONPATH": f"{ROOT / 'python'}:{Path(__file__).parent}",
            "SHOP_DATABASE": str(url),
            "SHOP_CHARGES": str(charges),
        }
        command = [sys.executable, "-m", *SERVERS[server].format(port=port).split()]
        with running(command, env={**os.environ, **variables}) as process:
            results, charged = crash_harness.order_while_killing_workers(
                process,
                charges,
                lambda order: crash_harness.send(port, "POST", f"/{order}", {"Idempotency-Key": order}),
            )
        receipts = database.receipts()
    assert charged
    for order, result in results.items():
        assert receipts.count(order) <= charged[f"order {order}"] <= 1
        # Either the receipt and its response were committed, or the order is blocked for an operator.
        assert result == ({200} if order in receipts else {"outcome-unknown"}), f"order {order}"
