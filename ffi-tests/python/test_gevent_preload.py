"""Runs preloaded_shop.py under `gunicorn --preload -k gevent`, which patches `threading` after the import."""

import uuid
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest
from pooled_shop import Database, needs_servers
from wsgi_servers import Server

from support import PATIENCE, Thread

CALLERS = 8
GUNICORN = ["-m", "gunicorn", "--bind", "127.0.0.1:0", "--preload", "--worker-class", "gevent"]
TIMEOUTS = ["--timeout", "0", "--graceful-timeout", "1"]
"""A slow worker is never replaced, and a frozen one is killed at the end of its test."""


@contextmanager
def running_shop(database_url):
    command = [*GUNICORN, *TIMEOUTS, "preloaded_shop:app"]
    with closing(Server(command, database_url, SHOP_CALLERS=str(CALLERS))) as server:
        assert send(server, "GET", "/is-patched-late") == "True"
        yield server


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with running_shop(f"sqlite:///{tmp_path_factory.mktemp('shop')}/shop.db") as server:
        yield server


def send(server, method, path):
    with closing(HTTPConnection(server.address, timeout=PATIENCE)) as connection:
        connection.request(method, path, headers={"Idempotency-Key": str(uuid.uuid4())})
        return connection.getresponse().read().decode()


def send_concurrently(server, method, paths):
    callers = [Thread(send, server, method, path) for path in paths]
    return [caller.result() for caller in callers]


def assert_each_order_is_paid_once(server):
    paths = [f"/orders/{order}/pay" for order in range(CALLERS)]
    assert send_concurrently(server, "POST", paths) == [f"paid with {CALLERS} charges in total"] * CALLERS


def test_concurrent_payments_succeed_on_sqlite(shop):
    assert_each_order_is_paid_once(shop)


@needs_servers
def test_concurrent_payments_succeed_on_mysql():
    """PyMySQL switches to another green thread in each query, so the payments wait for the dedicated connection."""
    with Database("mysql+pymysql") as database, running_shop(database.url.render_as_string(False)) as server:
        assert_each_order_is_paid_once(server)


def test_identical_requests_of_the_client_are_sent_once(shop):
    assert send_concurrently(shop, "GET", ["/rates"] * CALLERS) == ["sent 1 times"] * CALLERS


def test_readers_share_a_foreground_generator(shop):
    assert send_concurrently(shop, "GET", ["/export"] * CALLERS) == ["exported 1 times"] * CALLERS


def test_lost_lock_is_reported_to_the_request_that_lost_it(shop):
    assert send_concurrently(shop, "GET", ["/seat/slow", "/seat/next"]) == ["lost", "held"]
