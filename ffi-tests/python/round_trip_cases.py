"""Counts the round trips of a payment and of its replay, for each of SQLAlchemy's drivers."""

import socket
import threading
from contextlib import closing, suppress

import pytest
from pooled_shop import REPEATABLE_LOCK, Database, needs_servers, shop_for

pytestmark = needs_servers

POLICIES = {"plain": {}, "repeatable": {"repeatable": True}, "lock": REPEATABLE_LOCK}
# Each policy has a pair: a payment, including the view's own round trips, and a replay.
ROUND_TRIPS = {
    "postgresql+psycopg": [(7, 1), (11, 4), (25, 4)],
    "postgresql+psycopg2": [(9, 2), (11, 4), (25, 4)],
    "postgresql+asyncpg": [(7, 1), (11, 4), (25, 4)],
    "mysql+mysqldb": [(13, 4), (15, 4), (32, 4)],
    "mysql+pymysql": [(13, 4), (15, 4), (32, 4)],
}
# With MariaDB's snapshot isolation, a repeatable view can't complete its record in its own transaction.
WITH_SNAPSHOT_ISOLATION = [(13, 4), (20, 4), (32, 4)]
# Drivers prepare a statement during its first executions, and a few requests purge or renew, so the minimum counts.
PAYMENTS = 10


class CountingRelay:
    """Counts how often the server replies to a client that has sent something."""

    def __init__(self, server_port):
        self.round_trips = 0
        self._server_port = server_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.create_connection(("127.0.0.1", self._server_port))
                has_request = threading.Event()
                for ends in (client, server, has_request, False), (server, client, has_request, True):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, target, has_request, is_reply):
        with suppress(OSError), source:
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if not is_reply:
                    has_request.set()
                elif has_request.is_set():
                    has_request.clear()
                    self.round_trips += 1
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)


def count(relay, shop, order, key):
    before = relay.round_trips
    assert shop.pay(order, key) == 200
    return relay.round_trips - before


def has_snapshot_isolation(database):
    query = "SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"  # Old versions and MySQL lack this variable.
    return database.is_mysql and any(value == "ON" for _, value in database.admin.exec_driver_sql(query))


@pytest.mark.parametrize("driver", ROUND_TRIPS)
def test_round_trips_of_a_payment_and_its_replay(driver):
    counts = []
    with Database(driver) as database, closing(CountingRelay(database.url.port)) as relay:
        expected = WITH_SNAPSHOT_ISOLATION if has_snapshot_isolation(database) else ROUND_TRIPS[driver]
        for name, policy in POLICIES.items():
            with shop_for(database.url.set(port=relay.port), policy) as shop:
                payments = [count(relay, shop, order, f"{name}-{order}") for order in range(PAYMENTS)]
                replays = [count(relay, shop, order, f"{name}-{order}") for order in range(PAYMENTS)]
                assert shop.charges == list(range(PAYMENTS))
            counts.append((min(payments), min(replays)))
    assert counts == expected
