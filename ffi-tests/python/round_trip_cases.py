"""Counts the round trips of a payment and of its replay, for each of SQLAlchemy's drivers."""

from contextlib import closing

import pytest
from counting_relay import CountingRelay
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
