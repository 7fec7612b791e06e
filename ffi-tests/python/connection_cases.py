"""Tests the order of onceflight's transactions, and the dedicated connections that they use."""

from contextlib import ExitStack, contextmanager
from itertools import groupby
from unittest import mock

import pytest
from pooled_shop import LOCK, REPEATABLE_LOCK, Database, FlaskShop, connections, needs_servers, shop_for
from sqlalchemy import NullPool, create_engine, event, text

from onceflight import InvalidArgument
from onceflight._once import leases
from onceflight._once.sqlalchemy import turns
from onceflight._once.sqlalchemy.dedicated_connection import capacity_of, dedicated_connection_of
from onceflight._once.sqlalchemy.turns import Purpose, Turns

from capi import PATIENCE, Thread, until

POSTGRES, MYSQL = "postgresql+psycopg", "mysql+mysqldb"
AUTOCOMMIT = {"isolation_level": "AUTOCOMMIT"}


@pytest.fixture(autouse=True)
def without_stalls():
    with mock.patch.object(turns, "STALL_TIMEOUT", 2 * PATIENCE):
        yield


def length_of(line):
    return len(line._urgent) + len(line._claims)


def is_waiting(line):
    return any(turn._waiters for turn in list(line._claims))


def pass_through(line, purpose=Purpose.CLAIM):
    with line.take(purpose):
        pass


class TestTurns:
    def test_claims_come_last_and_one_settlement_precedes_a_heartbeat(self):
        line, served, threads = Turns(1), [], []

        def transact(name, purpose):
            with line.take(purpose):
                served.append(name)

        def start(name, purpose, length):
            threads.append(Thread(transact, name, purpose))
            until(lambda: length_of(line) == length)

        with line.take(Purpose.CLAIM):
            start("claim 1", Purpose.CLAIM, 1)
            start("claim 2", Purpose.CLAIM, 2)
            start("settlement 1", Purpose.SETTLEMENT, 3)
            start("settlement 2", Purpose.SETTLEMENT, 3)
            start("heartbeat", Purpose.HEARTBEAT, 4)
        for thread in threads:
            thread.result()
        assert served[:2] == ["settlement 1", "heartbeat"]
        assert served.index("claim 1") < served.index("claim 2")

    def test_a_transaction_beyond_the_capacity_waits_for_any_of_the_others(self):
        line = Turns(2)
        with line.take(Purpose.CLAIM):
            with line.take(Purpose.CLAIM):
                third = Thread(pass_through, line)
                until(lambda: is_waiting(line), "the third transaction's wait")
            third.result()

    def test_a_stalled_transaction_is_passed_and_does_not_end_its_successors_turn(self):
        line = Turns(1)
        with ExitStack() as stalled:
            with mock.patch.object(turns, "STALL_TIMEOUT", 0):
                stalled.enter_context(line.take(Purpose.CLAIM))
            with line.take(Purpose.CLAIM):
                stalled.close()
                third = Thread(pass_through, line)
                until(lambda: is_waiting(line), "the third transaction's wait")
            third.result()

    def test_an_interrupted_wait_leaves_the_line(self):
        line = Turns(1)
        with line.take(Purpose.CLAIM), mock.patch.object(turns, "monotonic", side_effect=KeyboardInterrupt):
            with pytest.raises(KeyboardInterrupt):
                pass_through(line, Purpose.SETTLEMENT)
        assert (length_of(line), line._settlement_gate.locked()) == (0, False)


class TestOption:
    @pytest.mark.parametrize("count, error", [(0, InvalidArgument), ("8", TypeError)])
    def test_an_invalid_count_is_rejected(self, count, error):
        with pytest.raises(error, match="such as onceflight_connections=8"):
            capacity_of(create_engine("sqlite://", **connections(count)))

    def test_sqlite_keeps_one_connection(self):
        assert capacity_of(create_engine("sqlite://", **connections(8))) == 1

    @pytest.mark.parametrize(
        "pool, capacity", [({}, 5), ({"pool_size": 20}, 8), ({"pool_size": 0}, 8), ({"poolclass": NullPool}, 8)]
    )
    def test_the_pools_size_limits_the_count(self, pool, capacity):
        engine = create_engine(f"{POSTGRES}://", **pool, **connections(8))
        assert capacity_of(engine) == capacity

    def test_the_first_transaction_runs_alone(self):
        engine = create_engine(f"{POSTGRES}://", **connections(8))
        assert dedicated_connection_of(engine).turns.capacity == 1


@contextmanager
def busy_worker(driver, policy=REPEATABLE_LOCK, **engine_options):
    """Provides a shop with one busy dedicated connection, and a function that frees it."""
    with Database(driver) as database, shop_for(database.url, policy, **engine_options) as shop, ExitStack() as turn:
        assert shop.pay(0, "first") == 200
        turn.enter_context(dedicated_connection_of(shop.engine).turns.take(Purpose.CLAIM))
        yield database, shop, turn.close


def open_dedicated_connections(shop, count, query):
    """Leaves this many connections idle, and returns the query's result on each."""
    dedicated = dedicated_connection_of(shop.engine)
    with ExitStack() as stack:
        opened = [stack.enter_context(dedicated.connect(shop.engine)) for _ in range(count)]
        return [connection.scalar(text(query)) for connection in opened]


@needs_servers
class TestPayments:
    def test_a_claim_waits_instead_of_using_the_applications_idle_connections(self):
        """After a fork, other workers may share such a connection, and would read each other's responses."""
        with busy_worker(POSTGRES) as (_, shop, free):
            assert shop.engine.pool.checkedin()
            replay = Thread(shop.pay, 0, "first")
            until(lambda: is_waiting(dedicated_connection_of(shop.engine).turns), "the claim's wait")
            free()
            assert (replay.result(), shop.charges) == (200, [0])

    @pytest.mark.parametrize("policy", [{}, REPEATABLE_LOCK], ids=["plain", "lock"])
    @pytest.mark.parametrize("driver", [POSTGRES, "postgresql+asyncpg", MYSQL])
    def test_an_order_is_paid_once_beside_a_busy_connection(self, driver, policy):
        with busy_worker(driver, policy, **connections(2)) as (database, shop, _):
            assert [Thread(shop.pay, 1, "key").result() for _ in range(2)] == [200, 200]
            assert (shop.charges, database.receipts()) == ([0, 1], [0, 1])

    def test_each_transaction_of_a_payment_waits_with_its_own_priority(self):
        with (
            mock.patch.object(leases, "scheduler") as scheduler,
            mock.patch.object(Turns, "take", autospec=True, side_effect=Turns.take) as take,
            Database(POSTGRES) as database,
            FlaskShop(database.url, LOCK) as shop,
        ):
            shop.slow_order = 1
            payment = Thread(shop.pay, 1)
            assert shop.at_bank.wait(PATIENCE)
            send_heartbeat = scheduler.add.call_args.args[0]
            send_heartbeat()
            shop.bank_responds.set()
            assert payment.result() == 200
        purposes = [purpose for purpose, _ in groupby(call.args[1] for call in take.call_args_list)]
        assert purposes == [Purpose.CLAIM, Purpose.HEARTBEAT, Purpose.SETTLEMENT]

    def test_dead_idle_connections_fail_no_payment(self):
        count = 3
        with Database(POSTGRES) as database, FlaskShop(database.url, LOCK, **connections(count)) as shop:
            assert shop.pay(0) == 200
            for process in open_dedicated_connections(shop, count, "SELECT pg_backend_pid()"):
                database.admin.exec_driver_sql(f"SELECT pg_terminate_backend({process}, {int(PATIENCE * 1000)})")
            assert shop.pay(1) == 200

    def test_a_checkout_listener_may_begin_a_transaction_on_mysql(self):
        with Database(MYSQL) as database, FlaskShop(database.url, LOCK) as shop:
            event.listen(shop.engine, "checkout", lambda driver, *_: driver.cursor().execute("SELECT * FROM receipts"))
            assert ([shop.pay(1, "key") for _ in range(2)], shop.charges) == ([200, 200], [1])

    @pytest.mark.parametrize("count", [1, 3], ids=["one connection", "after a stall"])
    @pytest.mark.parametrize(
        "options",
        [{}, AUTOCOMMIT, {"execution_options": AUTOCOMMIT}],
        ids=["default", "autocommit", "execution option"],
    )
    def test_an_idle_timeout_fails_no_payment_and_logs_nothing_on_mysql(self, options, count, caplog):
        with Database(MYSQL) as database, FlaskShop(database.url, LOCK, **options) as shop:
            assert shop.pay(0) == 200
            for process in open_dedicated_connections(shop, count, "SELECT connection_id()"):
                database.admin.exec_driver_sql(f"KILL {process}")
            assert (shop.pay(1), shop.charges, caplog.messages) == (200, [0, 1], [])

    @pytest.mark.parametrize("hook", ["checkout", "before_cursor_execute"])
    def test_a_connection_that_uvloop_has_closed_fails_no_payment(self, hook):
        """MySQL's asynchronous drivers pass this error on, and SQLAlchemy doesn't take it for a disconnect."""
        errors = [RuntimeError("unable to perform operation on <TCPTransport closed=True>; the handler is closed")]

        def fail_once(*_):
            if errors:
                raise errors.pop()

        with Database(MYSQL) as database, FlaskShop(database.url, LOCK) as shop:
            assert shop.pay(0) == 200
            event.listen(
                dedicated_connection_of(shop.engine).pool if hook == "checkout" else shop.engine, hook, fail_once
            )
            assert (shop.pay(1), shop.charges, errors) == (200, [0, 1], [])

    def test_the_table_locks_of_a_backup_roll_back_no_payment_on_mysql(self):
        def back_up():
            with shop.engine.connect() as backup:
                backup.exec_driver_sql("LOCK TABLES onceflight_records READ, receipts READ")
                backup.exec_driver_sql("UNLOCK TABLES")

        def start_backup(connection, cursor, sql, *_):
            if sql.startswith("INSERT INTO receipts"):
                backups.append(Thread(back_up))
                until(lambda: database.admin.scalar(waiting), "the backup's wait")

        waiting = text(
            "SELECT count(*) FROM information_schema.processlist WHERE db = database() AND state LIKE 'Wait%'"
        )
        backups = []
        with Database(MYSQL) as database, FlaskShop(database.url, LOCK) as shop:
            event.listen(shop.engine, "after_cursor_execute", start_backup)
            status = shop.pay(1)
            backups[0].result()
            assert (status, database.receipts()) == (200, [1])
