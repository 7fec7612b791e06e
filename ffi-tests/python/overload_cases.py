"""Overloads a worker whose database is slow, while one of its payments waits for the bank.

Time is simulated, so that the result doesn't depend on the machine. Each of the worker's statements takes a hundredth
of a lease, as a round trip of 60 ms does.
"""

import linecache
import sys
import threading
from collections import Counter
from unittest import mock

import flask
import pytest
from pooled_shop import LOCK, REPEATABLE_LOCK, Database, FlaskShop, needs_servers
from sqlalchemy import event, text

import onceflight.flask
from onceflight._once import leases

from capi import PATIENCE, Thread, until

pytestmark = needs_servers

LEASE = 600
"""The real time that passes during the test is negligible beside this lease."""
STATEMENTS_PER_LEASE = 100
STATEMENTS_PER_HEARTBEAT = STATEMENTS_PER_LEASE // 3
STATEMENTS_PER_RETRY = 10
CUSTOMERS = 30
SLOW_ORDER = 7
AGE_LEASES = text(
    "UPDATE onceflight_records SET lease_until = lease_until - :age * interval '1 s' WHERE id = ANY(:ids)"
)


def has_blocked(thread):
    """Returns whether a thread waits for a lock or a condition, or has ended."""
    frame = sys._current_frames().get(thread.ident)
    return frame is None or "acquire(" in linecache.getline(frame.f_code.co_filename, frame.f_lineno)


class SlowDatabase:
    """Ages the slow order's lease with each statement, and starts its heartbeats and its retries when they are due."""

    def __init__(self, database, heartbeat, retry):
        self._admin, self._heartbeat, self._retry = database.admin, heartbeat, retry
        self._records = list(self._admin.scalars(text("SELECT id FROM onceflight_records WHERE state = 1")))
        self._lock = threading.Lock()
        self.is_open = threading.Event()
        self.statements, self.heartbeats, self.retries = 0, [], Counter()

    def before_statement(self, *_):
        assert self.is_open.wait(PATIENCE)
        if threading.current_thread() in self.heartbeats:
            return
        with self._lock:
            self.statements += 1
            self._admin.execute(AGE_LEASES, {"age": LEASE / STATEMENTS_PER_LEASE, "ids": self._records})
            if self.statements % STATEMENTS_PER_HEARTBEAT == 0:
                self.heartbeats.append(thread := threading.Thread(target=self._heartbeat, daemon=True))
                thread.start()
                until(lambda: has_blocked(thread), "the heartbeat's wait")
            if self.statements % STATEMENTS_PER_RETRY == 0:
                self.retries[self._retry()] += 1


def serve_other_orders(shop, may_return):
    """Adds a view that needs no pooled connection, because the slow order may hold the only one."""

    @shop.app.post("/other/<int:order>")
    @onceflight.flask.once(**LOCK)
    def other(order):
        shop.charges.append(order)
        assert may_return.wait(PATIENCE)
        return flask.Response("paid")


@pytest.mark.parametrize("policy", [LOCK, REPEATABLE_LOCK], ids=["blocking", "repeatable"])
@pytest.mark.parametrize("burst", ["claims", "settlements"])
def test_a_running_payment_survives_a_burst(policy, burst):
    orders, may_return = range(100, 100 + CUSTOMERS), threading.Event()
    with (
        mock.patch.object(leases, "LEASE", LEASE),
        mock.patch.object(leases, "scheduler") as scheduler,
        Database("postgresql+psycopg") as database,
        FlaskShop(database.url, policy, pool_size=1, max_overflow=0) as busy,
        FlaskShop(database.url, policy) as quiet,
    ):
        serve_other_orders(busy, may_return)
        busy.slow_order = SLOW_ORDER
        payment = Thread(busy.pay, SLOW_ORDER, "key")
        assert busy.at_bank.wait(PATIENCE)
        slow = SlowDatabase(database, scheduler.add.call_args.args[0], lambda: quiet.pay(SLOW_ORDER, "key"))
        if burst == "claims":
            event.listen(busy.engine, "before_cursor_execute", slow.before_statement)
        customers = [Thread(busy.pay, f"other/{order}") for order in orders]
        if burst == "settlements":
            until(lambda: len(busy.charges) > CUSTOMERS, "all views running")
            event.listen(busy.engine, "before_cursor_execute", slow.before_statement)
        may_return.set()
        until(lambda: all(map(has_blocked, customers)), "all customers waiting")
        slow.is_open.set()
        statuses = Counter(customer.result() for customer in customers)
        for heartbeat in slow.heartbeats:
            heartbeat.join(PATIENCE)
        event.remove(busy.engine, "before_cursor_execute", slow.before_statement)
        busy.bank_responds.set()

        assert slow.statements > STATEMENTS_PER_LEASE, "the burst outlasts a lease"
        assert (set(slow.retries), quiet.charges) == ({"in-progress"}, [])
        assert (payment.result(), statuses) == (200, {200: CUSTOMERS})
        assert (sorted(busy.charges), database.receipts()) == ([SLOW_ORDER, *orders], [SLOW_ORDER])
