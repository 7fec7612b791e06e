"""Tests the order of onceflight's transactions, and the connections that they borrow from the application's pool."""

import sqlite3
import threading
from contextlib import ExitStack, contextmanager
from unittest import mock

import pytest
from pooled_shop import LOCK, REPEATABLE_LOCK, Database, FlaskShop, needs_servers, shop_for
from sqlalchemy import QueuePool, event, text

import onceflight.sqlalchemy
from onceflight._once.sqlalchemy import borrowing, turns
from onceflight._once.sqlalchemy.dedicated_connection import dedicated_connection_of
from onceflight._once.sqlalchemy.turns import Purpose, Turns

from capi import PATIENCE, Thread, until

POSTGRES, MYSQL = "postgresql+psycopg", "mysql+mysqldb"


@pytest.fixture(autouse=True)
def without_stalls():
    with (
        mock.patch.object(turns, "STALL_TIMEOUT", 2 * PATIENCE),
        mock.patch.object(borrowing, "STALL_TIMEOUT", 2 * PATIENCE),
    ):
        yield


def nothing():
    return None


def length_of(line):
    return len(line._urgent) + len(line._claims)


class TestTurns:
    def test_claims_come_last_and_one_settlement_precedes_a_heartbeat(self):
        line, served, threads = Turns(), [], []

        def transact(name, purpose):
            with line.take(purpose, nothing):
                served.append(name)

        def start(name, purpose, length):
            threads.append(Thread(transact, name, purpose))
            until(lambda: length_of(line) == length)

        with line.take(Purpose.CLAIM, nothing):
            start("claim 1", Purpose.CLAIM, 1)
            start("claim 2", Purpose.CLAIM, 2)
            start("settlement 1", Purpose.SETTLEMENT, 3)
            start("settlement 2", Purpose.SETTLEMENT, 3)
            start("heartbeat", Purpose.HEARTBEAT, 4)
        for thread in threads:
            thread.result()
        assert served[:2] == ["settlement 1", "heartbeat"]
        assert served.index("claim 1") < served.index("claim 2")

    def test_a_stalled_transaction_is_passed_and_does_not_end_its_successors_turn(self):
        line = Turns()
        with ExitStack() as stalled, ExitStack() as successor:
            with mock.patch.object(turns, "STALL_TIMEOUT", 0):
                stalled.enter_context(line.take(Purpose.CLAIM, nothing))
            assert successor.enter_context(line.take(Purpose.CLAIM, nothing)) is None
            stalled.close()
            with line.take(Purpose.CLAIM, lambda: "borrowed") as connection:
                assert connection == "borrowed"

    def test_an_interrupted_wait_leaves_the_line(self):
        line = Turns()
        with line.take(Purpose.CLAIM, nothing), pytest.raises(KeyboardInterrupt):
            with line.take(Purpose.SETTLEMENT, mock.Mock(side_effect=KeyboardInterrupt)):
                pytest.fail("the turn was granted")
        assert (length_of(line), line._settlement_gate.locked()) == (0, False)


class View:
    def __init__(self, has_connection):
        self.has_connection = has_connection


class TestLimits:
    def pool(self, idle, **options):
        pool = QueuePool(lambda: sqlite3.connect(":memory:", check_same_thread=False), **options)
        for connection in [pool.connect() for _ in range(idle)]:
            connection.close()
        return pool

    def take_all(self, lender, pool):
        return list(iter(lambda: lender.try_take(pool), None))

    @pytest.mark.parametrize(
        "idle, size, overflow, count", [(0, 5, 10, 0), (5, 5, 10, 5), (5, 5, 0, 3), (1, 1, 0, 0), (3, 3, -1, 3)]
    )
    def test_only_idle_connections_and_a_share_of_the_pool_are_taken(self, idle, size, overflow, count):
        pool = self.pool(idle, pool_size=size, max_overflow=overflow)
        assert len(self.take_all(borrowing.Borrowing(), pool)) == count

    @pytest.mark.parametrize("has_connection, count", [(False, 1), (True, 3)])
    def test_a_connection_is_left_for_each_view_without_one(self, has_connection, count):
        pool, lender = self.pool(4, pool_size=4, max_overflow=0), borrowing.Borrowing()
        views = [View(has_connection) for _ in range(3)]
        for view in views:
            lender.reserve(view, pool)
        assert len(self.take_all(lender, pool)) == count

    def test_a_view_waits_for_a_borrowed_connection_before_it_starts(self):
        pool, lender = self.pool(2, pool_size=2, max_overflow=0), borrowing.Borrowing()
        (borrowed,) = self.take_all(lender, pool)
        first, second = View(False), View(False)
        lender.reserve(first, pool)
        waiting = Thread(lender.reserve, second, pool)
        until(lambda: lender._changed._waiters, "the second view's wait")
        pool._return_conn(borrowed)
        lender.note_return()
        waiting.result()


@contextmanager
def busy_worker(driver, policy=REPEATABLE_LOCK, **engine_options):
    """Provides a shop that has idle connections, and a function that frees its busy dedicated connection."""
    with Database(driver) as database, shop_for(database.url, policy, **engine_options) as shop, ExitStack() as turn:
        assert shop.pay(0, "first") == 200
        shop.open_connections(2)
        shop.line = dedicated_connection_of(shop.engine).turns
        turn.enter_context(shop.line.take(Purpose.CLAIM, nothing))
        yield database, shop, turn.close


def pay_on_dedicated_connection(shop, free, order, key=None):
    """Checks that a payment waits for the dedicated connection, and returns its result."""
    with mock.patch.object(threading.Condition, "wait", autospec=True, side_effect=threading.Condition.wait) as wait:
        payment = Thread(shop.pay, order, key)
        until(lambda: any(call.args[0] in list(shop.line._claims) for call in wait.call_args_list), "the claim's wait")
    free()
    return payment.result()


def load_user_first(shop):
    shop.app.before_request_funcs[None] = [lambda: shop.session.execute(text("SELECT 1")).close()]


def on_each_idle_connection(shop, statement):
    """Returns the first value of each result. The statement's effect outlasts the checkout."""
    with ExitStack() as stack:
        connections = [stack.enter_context(shop.engine.connect()) for _ in range(shop.engine.pool.checkedin())]
        results = [connection.exec_driver_sql(statement) for connection in connections]
        values = [result.scalar() for result in results if result.returns_rows]
        for connection in connections:
            connection.commit()
        return values


@needs_servers
class TestPayments:
    @pytest.mark.parametrize("policy", [{}, REPEATABLE_LOCK], ids=["plain", "lock"])
    @pytest.mark.parametrize("driver", [POSTGRES, "postgresql+psycopg2", "postgresql+asyncpg", MYSQL, "mysql+pymysql"])
    def test_an_order_is_paid_once_beside_the_busy_connection(self, driver, policy):
        with busy_worker(driver, policy, pool_pre_ping=True) as (database, shop, _):
            assert [Thread(shop.pay, 1, "key").result() for _ in range(2)] == [200, 200]
            assert (shop.charges, database.receipts()) == ([0, 1], [0, 1])
            assert (shop.engine.pool.checkedin(), shop.engine.pool.checkedout()) == (2, 0)

    def test_a_request_that_holds_the_last_connection_waits_for_no_other(self):
        with busy_worker(POSTGRES, pool_size=2, max_overflow=0) as (_, shop, free), shop.engine.connect():
            load_user_first(shop)
            assert pay_on_dedicated_connection(shop, free, 1) == 200

    def test_a_request_that_holds_a_connection_does_not_make_its_pool_grow(self):
        with busy_worker(POSTGRES) as (_, shop, free):
            load_user_first(shop)
            assert pay_on_dedicated_connection(shop, free, 1) == 200

    def test_a_pool_without_overflow_lends_a_second_connection(self):
        with busy_worker(POSTGRES, max_overflow=0) as (_, shop, _):
            load_user_first(shop)
            assert Thread(shop.pay, 1).result() == 200

    def test_a_listener_that_selects_a_tenant_for_each_transaction_charges_nobody_twice(self):
        with Database(POSTGRES) as database, FlaskShop(database.url, {}) as shop, ExitStack() as turn:
            database.admin.exec_driver_sql("CREATE SCHEMA tenant")
            for path in "tenant", "public":
                with shop.engine.begin() as connection:
                    connection.exec_driver_sql(f"SET LOCAL search_path TO {path}")
                    onceflight.sqlalchemy.create_tables(connection)
            select_tenant = "SET LOCAL search_path TO tenant, public"
            event.listen(shop.engine, "begin", lambda each: each.connection.cursor().execute(select_tenant))
            assert shop.pay(0, "first") == 200
            shop.line = dedicated_connection_of(shop.engine).turns
            turn.enter_context(shop.line.take(Purpose.CLAIM, nothing))
            assert (pay_on_dedicated_connection(shop, turn.close, 0, "first"), shop.charges) == (200, [0])

    def test_a_view_at_the_bank_keeps_the_last_connection(self):
        with busy_worker(POSTGRES, LOCK, pool_size=2, max_overflow=0) as (database, shop, free):
            shop.slow_order = 1
            payment = Thread(shop.pay, 1)
            assert shop.at_bank.wait(PATIENCE)
            with shop.engine.connect():
                assert pay_on_dedicated_connection(shop, free, 0, "first") == 200
                shop.bank_responds.set()
                assert payment.result() == 200

    def test_a_finished_view_reserves_no_connection(self):
        # The mock keeps each view alive, as a reference cycle does until the next garbage collection.
        reserve = borrowing.Borrowing.reserve
        with (
            mock.patch.object(borrowing.Borrowing, "reserve", autospec=True, side_effect=reserve),
            busy_worker(POSTGRES, LOCK, pool_size=2, max_overflow=0) as (_, shop, _),
        ):
            assert [Thread(shop.pay, order).result() for order in (1, 2, 3)] == [200] * 3

    def test_dead_idle_connections_fail_no_payment(self):
        with busy_worker(POSTGRES) as (database, shop, free):
            for process in on_each_idle_connection(shop, "SELECT pg_backend_pid()"):
                database.admin.exec_driver_sql(f"SELECT pg_terminate_backend({process}, {int(PATIENCE * 1000)})")
            assert pay_on_dedicated_connection(shop, free, 1) == 200

    @pytest.mark.parametrize("driver", [POSTGRES, MYSQL])
    def test_a_connection_that_was_left_on_a_tenants_table_charges_nobody_twice(self, driver):
        with busy_worker(driver) as (database, shop, free):
            tenant = f"{database.url.database}_tenant"
            database.admin.exec_driver_sql(f"CREATE SCHEMA {tenant}")
            if database.is_mysql:
                database.callback(database.admin.exec_driver_sql, f"DROP SCHEMA {tenant}")
            on_each_idle_connection(shop, f"USE {tenant}" if database.is_mysql else f"SET search_path TO {tenant}")
            with shop.engine.begin() as connection:
                onceflight.sqlalchemy.create_tables(connection)
            assert (pay_on_dedicated_connection(shop, free, 0, "first"), shop.charges) == (200, [0])

    @pytest.mark.parametrize("driver", [POSTGRES, "mysql+pymysql"])
    def test_connections_in_autocommit_mode_stay_in_it(self, driver):
        with busy_worker(driver, LOCK, connect_args={"autocommit": True}) as (database, shop, free):
            assert pay_on_dedicated_connection(shop, free, 1) == 200
            for _ in range(shop.engine.pool.checkedin()):
                with shop.engine.connect() as connection:
                    connection.exec_driver_sql("INSERT INTO receipts VALUES (2)")
            assert database.receipts() == [0, 1, 2, 2]

    def test_no_setting_reaches_the_application_on_postgres(self):
        settings = """SELECT concat_ws(' ', current_setting('transaction_isolation'), current_setting('lock_timeout'),
            current_setting('idle_in_transaction_session_timeout'))"""
        with busy_worker(POSTGRES) as (_, shop, _):
            on_each_idle_connection(shop, "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE")
            assert Thread(shop.pay, 1).result() == 200
            assert on_each_idle_connection(shop, settings) == ["serializable 0 0"] * 2

    @pytest.mark.parametrize("is_rejected", [False, True])
    def test_the_applications_next_transaction_has_its_snapshot_on_mysql(self, is_rejected):
        """MySQL has no variable for the level of the current transaction, so the test looks for its effect."""
        with busy_worker(MYSQL) as (database, shop, free), ExitStack() as stack:
            count = f"SELECT count(*) FROM {database.url.database}.receipts"
            if is_rejected:
                on_each_idle_connection(shop, "USE mysql")
                assert pay_on_dedicated_connection(shop, free, 0, "first") == 200
            else:
                assert Thread(shop.pay, 0, "first").result() == 200
            connections = [stack.enter_context(shop.engine.connect()) for _ in range(2)]
            before = [connection.exec_driver_sql(count).scalar() for connection in connections]
            database.admin.exec_driver_sql("INSERT INTO receipts VALUES (2)")
            assert [connection.exec_driver_sql(count).scalar() for connection in connections] == before

    def test_a_reset_listener_leaves_no_transaction_open(self):
        with busy_worker(POSTGRES) as (database, shop, _):
            event.listen(shop.engine, "reset", lambda driver, *_: driver.cursor().execute("SELECT 1"))
            assert Thread(shop.pay, 0, "first").result() == 200
            states = "SELECT DISTINCT state FROM pg_stat_activity WHERE datname = current_database()"
            assert "idle in transaction" not in list(database.admin.scalars(text(states)))

    def test_a_checkout_listener_may_begin_a_transaction_on_mysql(self):
        with Database(MYSQL) as database, FlaskShop(database.url, LOCK) as shop:
            event.listen(shop.engine, "checkout", lambda driver, *_: driver.cursor().execute("SELECT * FROM receipts"))
            assert ([shop.pay(1, "key") for _ in range(2)], shop.charges) == ([200, 200], [1])
