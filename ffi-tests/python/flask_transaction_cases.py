"""Tests how @once treats a Flask view's commits in each database."""

import sqlite3
import sys
import unittest
from contextlib import closing, nullcontext, suppress
from unittest import mock

import once_cases
from flask import g, stream_with_context
from flask_app import DATABASE, HTML, Case, Mysql, Postgres, Site, on
from sqlalchemy import event
from sqlalchemy.exc import OperationalError

from onceflight import NothingHappened
from onceflight._once import leases, recovery
from onceflight._once import work as _work
from onceflight._once.sqlalchemy import dedicated_connection, drivers, turns
from onceflight._once.sqlalchemy import session as _sqlalchemy_session
from onceflight.flask import once
from onceflight.sqlalchemy import create_tables, decide, unknown_outcomes

import support  # noqa: F401 # This puts the package on the path.
from capi import Thread, until


class Commits(once_cases.Commits, Site):
    pass


class TablesInPostgres(Postgres, Case):
    """The next process recreates any missing part of the schema."""

    def views(self, app):
        @app.post("/pay")
        @once
        def pay():
            self.add()
            return "paid"

    def test_dropped_schema_objects_are_recreated(self):
        for count, dropped in enumerate(
            (
                "ALTER TABLE onceflight_records DROP CONSTRAINT onceflight_records_pkey",
                "DROP SEQUENCE onceflight_epochs",
                "DROP TABLE onceflight_records; DROP TYPE onceflight_claimed CASCADE",
            ),
            start=1,
        ):
            with self.subTest(dropped):
                self.assertEqual([response.text for response in self.twice("/pay")], ["paid", "paid"])
                with self.app.app_context(), self.db.engine.begin() as connection:
                    connection.exec_driver_sql(dropped)
                dedicated_connection.by_pool.clear()
                self.assertEqual([response.text for response in self.twice("/pay")], ["paid", "paid"])
                self.assertEqual(len(self.charged), 2 * count)


class TextualSqlInPostgres(Postgres, Case):
    def views(self, app):
        @app.post("/sql")
        @once
        def run():
            self.db.session.execute(self.db.text(self.sql)).all()
            self.db.session.commit()
            raise NothingHappened

    def statuses(self, sql):
        self.sql = sql
        return [response.status_code for response in self.twice("/sql")]

    def test_a_write_that_returns_rows_blocks_the_key(self):
        sql = """WITH added AS (INSERT INTO "order" (what) VALUES ('tea')) SELECT 1"""
        self.assertEqual((self.statuses(sql), self.orders()), ([503, 409], ["tea"]))

    def test_a_query_does_not_block_the_key(self):
        self.assertEqual(self.statuses("/* traced */ WITH one AS (SELECT 1) SELECT * FROM one"), [503, 503])


class LateWorkers(Case):
    """A worker stalls for longer than its lease, in a transaction that began before its claim."""

    def views(self, app):
        @app.before_request
        def find_the_user():
            self.db.session.query(self.Order).all()

        def order(what):
            meanwhile, self.meanwhile = self.meanwhile, lambda: None
            meanwhile()
            self.add(what)
            return what

        app.post("/note/<what>", endpoint="note")(once(key="7", only_database=True)(order))
        app.post("/pay/<what>", endpoint="pay")(once(key="7")(order))
        app.post("/atomic/<what>", endpoint="atomic")(once(key="7", atomic=True)(order))

    def setUp(self):
        super().setUp()
        for target, name, value in (
            (leases, "LEASE", -1),
            (recovery, "LISTING_DELAY", 0),
            (leases, "Lease", mock.Mock()),
        ):
            patch = mock.patch.object(target, name, value)
            patch.start()
            self.addCleanup(patch.stop)

    @property
    def marks_each_commit(self):
        return not isinstance(self, Mysql)

    def late(self, path, meanwhile):
        if "note" in path and type(self) is LateWorkers:
            self.skipTest("the view holds SQLite's write lock, so no request can overtake it")
        self.meanwhile = lambda: Thread(meanwhile).result()
        return self.client.post(path).status_code

    def test_a_successor_fences_a_late_leader(self):
        self.assertIn(self.late("/note/late", lambda: self.app.test_client().post("/note/next")), (500, 503))
        self.assertEqual((self.orders(), self.client.post("/note/third").text), (["next"], "next"))

    def test_an_unfenced_late_leader_orders_twice(self):
        if "SERIALIZABLE" in self.engine_options.values():
            self.skipTest("the server aborts the late transaction")
        with mock.patch.object(_work.Work, "mark"):
            self.late("/note/late", lambda: self.app.test_client().post("/note/next"))
        self.assertEqual(self.orders(), ["next", "late"])

    def test_a_decision_fences_a_late_leader(self):
        def free():
            with self.app.app_context():
                self.assertTrue(decide(self.db.session, "7", happened=False))
                self.db.session.commit()

        path = "/pay" if self.marks_each_commit else "/atomic"
        self.assertEqual((self.late(f"{path}/late", free), self.orders()), (500, []))
        self.assertEqual(self.client.post(f"{path}/next").text, "next")

    def test_a_late_leader_may_finish_before_a_decision(self):
        def click():
            self.assertEqual(self.app.test_client().post("/pay/next").headers["Onceflight-Problem"], "outcome-unknown")

        self.assertEqual((self.late("/pay/late", click), self.client.post("/pay/next").text), (200, "late"))

    def test_a_committed_response_survives_its_worker(self):
        self.meanwhile = lambda: None
        with mock.patch.object(_work.Work, "_settle"):
            self.client.post("/note/first")
        with self.app.app_context():
            self.assertEqual(unknown_outcomes(self.db.session), [])
        self.assertEqual((self.client.post("/note/next").text, self.orders()), ("first", ["first"]))

    def test_operators_see_that_a_view_has_committed(self):
        self.meanwhile = lambda: None
        with mock.patch.object(_work.Work, "_settle"):
            self.client.post("/pay/first")
        with self.app.app_context():
            (found,) = unknown_outcomes(self.db.session)
        has_committed = True if self.marks_each_commit else None
        self.assertEqual((found.request, found.has_committed), ("POST /pay/first, client, pay: 7", has_committed))


SNAPSHOTS = {"connect_args": {"init_command": "SET innodb_snapshot_isolation = ON"}}
NO_SNAPSHOTS = {"connect_args": {"init_command": "SET innodb_snapshot_isolation = OFF"}}


on(Postgres, Commits)
on(Postgres, Commits, "AUTOCOMMIT")
on(Postgres, LateWorkers, "READ COMMITTED")
on(Postgres, LateWorkers, "REPEATABLE READ")
# At this level MySQL locks rows on reads, so no request could overtake.
on(Postgres, LateWorkers, "SERIALIZABLE", repeats=True)
on(Mysql, Commits, None, NO_SNAPSHOTS)
on(Mysql, Commits, "AUTOCOMMIT", NO_SNAPSHOTS, repeats=True)
on(Mysql, LateWorkers, "READ COMMITTED", SNAPSHOTS, repeats=True)
on(Mysql, LateWorkers, "REPEATABLE READ", SNAPSHOTS)


class LevelsInMysql(Mysql, Case):
    engine_options = {"execution_options": {"isolation_level": "READ COMMITTED"}}

    def test_a_view_has_the_isolation_level_of_its_engine(self):
        self.app.post("/")(once(lambda: self.db.session.scalar(self.db.text("SELECT @@tx_isolation"))))
        self.assertEqual(self.post().text, "READ-COMMITTED")


class SnapshotOlderThanTablesInMysql(Mysql, Case):
    engine_options = NO_SNAPSHOTS

    def test_a_transaction_that_has_read_before_the_first_claim_commits(self):
        self.app.before_request(lambda: [self.db.session.query(self.Order).count(), None][1])
        self.app.post("/")(once(only_database=True)(lambda: self.add() or "ordered"))
        self.assertEqual(([response.text for response in self.twice()], self.orders()), (["ordered"] * 2, ["tea"]))


class DeadlocksInMysql(Mysql, Case):
    """MySQL resolves a deadlock by rolling back a whole transaction, including the view's deferred commits."""

    def views(self, app):
        @app.post("/<when>")
        @once(atomic=True)
        def order(when):
            if when == "savepoint":
                with self.db.session.begin_nested():
                    self.db.session.add(self.Order(what="gift"))
                self.add()
                return "ordered"
            if when == "after":
                self.add()
            for _ in range(2):
                try:
                    self.rename(1)
                    if not self.others:  # Only the first try deadlocks.
                        self.cause_deadlock()
                    self.rename(2)
                    self.db.session.commit()
                    break
                except OperationalError:
                    self.db.session.rollback()
            if when == "before":
                self.add()
            return "ordered"

    def rename(self, number):
        self.db.session.get(self.Order, number).what += "!"
        self.db.session.flush()

    def cause_deadlock(self):
        """Starts a transaction that holds the second row and requests the first.

        It has written more rows than the view, so MySQL chooses the view as the victim.
        """
        other = self.db.engine.connect()

        def lock(number):
            other.exec_driver_sql(f"UPDATE `order` SET what = 'other' WHERE id = {number}")

        lock(2)
        other.exec_driver_sql("INSERT INTO `order` (what) SELECT 'other' FROM seq_1_to_100")

        def lock_first_row():
            with other:  # Closing the connection rolls back.
                lock(1)

        self.others.append(Thread(lock_first_row))

    def check(self, when, statuses, orders):
        self.others = []
        with self.app.app_context():
            self.db.session.add_all([self.Order(id=1, what="one"), self.Order(id=2, what="two")])
            self.db.session.commit()
        self.assertEqual(tuple(response.status_code for response in self.twice(f"/{when}")), statuses)
        self.others[0].result()
        self.assertEqual(self.orders(), orders)

    def test_a_response_isnt_stored_without_its_order(self):
        self.check("after", (500, 409), ["one", "two"])

    def test_a_view_has_savepoints_of_its_own(self):
        self.assertEqual([response.text for response in self.twice("/savepoint")], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["gift", "tea"])

    def test_a_view_can_retry_after_a_deadlock(self):
        self.check("before", (200, 200), ["one!", "two!", "tea"])


class SnapshotsInMysql(Mysql, Case):
    """Snapshot isolation, MariaDB's default since 11.6.2, rejects writes to rows that changed after the first read."""

    engine_options, options = SNAPSHOTS, {"wait": 1}

    def views(self, app):
        app.post("/<order>")(once(key="{order}")(lambda order: self.add(order) or "paid"))

    def test_a_concurrent_duplicate_waits_instead_of_failing(self):
        with self.app.app_context():
            create_tables(self.db.session)
        with mock.patch.object(
            turns.Turns, "take", lambda *_: nullcontext()
        ):  # The claims now run concurrently, as in two processes.
            for order in range(10):
                requests = [Thread(self.app.test_client().post, f"/{order}") for _ in range(2)]
                self.assertLessEqual({click.result().status_code for click in requests}, {200, 409})
        self.assertEqual(len(self.orders()), 10)


class Transactions(Case):
    def views(self, app):
        @app.post("/<how>")
        @once
        def transact(how):
            if how == "slow":
                self.read(how)
            self.add(how)
            if how == "seen":
                return str(self.seen())
            return "ordered"

        def together(how):
            if how == "slow":
                self.db.session.query(self.Order).all()
                self.db.session.commit()
                self.db.session.query(self.Order).all()
                self.meanwhile()
            self.add(how)
            if how == "seen":
                return str(self.seen())
            if how == "dropped":
                self.db.session.add(self.Order(what="never committed"))
                self.db.session.flush()
            if how == "rolled back":
                self.db.session.add(self.Order(what=how))
                self.db.session.flush()
                self.db.session.rollback()
                self.db.session.add(self.Order(what="after it"))
                self.db.session.commit()
            return "ordered"

        self.together = together
        app.post("/atomic/<how>", endpoint="atomic")(once(atomic=True)(together))

    def read(self, how):
        with self.db.session.begin_nested() if how == "savepoints" else nullcontext():
            self.db.session.query(self.Order).all()
            self.meanwhile()
            if how == "savepoints":
                with self.db.session.begin_nested() as inner:
                    self.db.session.query(self.Order).all()
                    self.db.session.add(self.Order(what="undone"))
                    self.db.session.flush()
                    inner.rollback()

    def seen(self):
        """Returns the number of orders that another connection sees."""
        with self.db.engine.connect() as other:
            return other.execute(self.db.text("SELECT count(*) FROM 'order'")).scalar()

    def test_an_old_sqlite_does_not_checkpoint_automatically(self):
        self.twice("/seen")
        with self.app.app_context(), self.db.engine.connect() as connection:
            pages = connection.exec_driver_sql("PRAGMA wal_autocheckpoint").scalar()
        self.assertEqual(pages, 0 if sqlite3.sqlite_version_info < (3, 51, 3) else 1000)

    def test_a_slow_provider_blocks_no_writer(self):
        def order_something_else():
            with self.db.engine.begin() as other:
                other.execute(self.db.text("INSERT INTO 'order' (what) VALUES ('another')"))

        self.meanwhile = order_something_else
        self.app.post("/repeatable/<how>")(once(repeatable=True)(self.together))
        paths = ("/atomic/slow", "/repeatable/slow", "/slow")
        self.assertEqual([self.post(path).text for path in paths], ["ordered"] * 3)
        self.assertEqual(self.orders(), ["another", "slow"] * 3)

    def is_locked(self):
        with closing(sqlite3.connect(self.db.engine.url.database, timeout=0)) as other:
            with suppress(sqlite3.OperationalError):
                other.execute("BEGIN IMMEDIATE")
                return False
        return True

    def test_a_savepoint_protects_its_reads(self):
        locks = []
        self.meanwhile = lambda: locks.append(self.is_locked())
        for number, policy in enumerate([{}, {"atomic": True}, {"repeatable": True}]):
            view = once(**policy)(lambda: self.read("savepoints") or self.add() or "ordered")
            self.app.post(f"/nested/{number}", endpoint=str(number))(view)
        self.assertEqual([self.post(f"/nested/{number}").text for number in range(3)], ["ordered"] * 3)
        self.assertEqual((locks, self.orders()), ([True] * 3, ["tea"] * 3))

    def test_a_write_that_looks_like_a_read_can_be_undone(self):
        insert = "INSERT INTO 'order' (what) VALUES ('undone')"

        def write(how):
            orders = self.db.session
            orders.query(self.Order).all()
            if how == "columns":
                orders.execute(self.db.text(f"{insert} RETURNING id").columns(self.Order.id)).all()
            else:
                orders.connection().connection.cursor().execute(insert)
            orders.query(self.Order).all()
            orders.rollback()
            return "undone"

        self.app.post("/looks/<how>")(once(atomic=True)(write))
        self.assertEqual([self.post(f"/looks/{how}").text for how in ("columns", "cursor")], ["undone"] * 2)
        self.assertEqual(self.orders(), [])

    def test_a_default_that_the_database_computes_reaches_its_row(self):
        db = self.db
        number = db.Column("id", db.Integer, primary_key=True, default=db.func.abs(-77))
        tickets = db.Table("ticket", number, implicit_returning=False)
        with self.app.app_context():
            tickets.create(db.engine)

        @self.app.post("/tickets")
        @once
        def sell():
            db.session.execute(tickets.insert())
            sold = db.session.scalar(db.select(number))
            db.session.commit()
            return str(sold)

        self.assertEqual(self.post("/tickets").text, "77")

    def test_commits_are_immediate_unless_the_view_is_atomic(self):
        self.assertEqual([response.text for response in self.twice("/seen")], ["1", "1"])
        self.assertEqual([response.text for response in self.twice("/atomic/seen")], ["1", "1"])
        self.assertEqual(self.orders(), ["seen", "seen"])

    def test_deferred_commits_preserve_flush_and_rollback(self):
        for how in ("dropped", "rolled back"):
            self.twice(f"/atomic/{how}")
        self.assertEqual(self.orders(), ["dropped", "rolled back", "after it"])

    def test_a_failed_commit_leaves_neither_rows_nor_response(self):
        def commit(connection):
            if self.charged == ["tea"]:
                self.charged.append("and the database has gone")
                raise ConnectionError

        with self.app.app_context():
            event.listen(self.db.engine, "commit", commit)
        first, second = self.twice("/atomic/tea", accept=HTML)
        self.assertEqual((first.status_code, second.status_code, self.orders()), (500, 409, []))
        self.assertIn("You may have been charged", first.text)

    def test_a_failure_before_the_view_releases_the_key(self):
        with mock.patch.object(_sqlalchemy_session.ViewSession, "start", side_effect=ConnectionError("none is left")):
            self.assertEqual(self.post("/atomic/tea").status_code, 503)
        self.assertEqual(self.post("/atomic/tea").text, "ordered")

    def test_a_key_is_settled_once_the_database_recovers(self):
        settle, failures = _work.Work._settle, []

        def unavailable(use, **_):
            failures.append(use)
            raise _work.Unavailable

        with mock.patch.object(_work.Work, "_settle", lambda work, verdict: settle(work, verdict, unavailable)):
            self.assertEqual((self.post("/tea").text, len(failures)), ("ordered", 1))
        until(lambda: self.post("/tea").text == "ordered", "the replay")
        self.assertEqual(self.orders(), ["tea"])


class TransactionsInAutocommit(Transactions):
    engine_options = {"isolation_level": "AUTOCOMMIT"}


class TransactionsThatBeginBeforeReading(Transactions):
    """The application's transaction protects its reads, so it must hold the write lock during the provider's call."""

    __test__ = False
    test_a_slow_provider_blocks_no_writer = None

    def test_a_transaction_protects_its_reads(self):
        locks = []
        self.meanwhile = lambda: locks.append(self.is_locked())
        self.app.post("/repeatable/<how>")(once(repeatable=True)(self.together))
        paths = ("/atomic/slow", "/repeatable/slow", "/slow")
        self.assertEqual(([self.post(path).text for path in paths], locks), (["ordered"] * 3, [True] * 3))

    def test_an_object_that_was_loaded_before_the_claim_is_current(self):
        @self.app.before_request
        def load_order():
            g.order = self.db.session.get(self.Order, 1)
            with closing(sqlite3.connect(self.db.engine.url.database)) as other, other:
                other.execute("UPDATE 'order' SET what = 'spent'")

        self.app.post("/loaded/early")(once(lambda: g.order.what))
        with self.app.app_context():
            with closing(sqlite3.connect(self.db.engine.url.database)) as other:
                other.execute("PRAGMA journal_mode = WAL")
            self.add()
        self.assertEqual(self.post("/loaded/early").text, "spent")

    def test_a_stream_holds_no_write_lock(self):
        @self.app.post("/long/stream")
        @once
        def stream():
            self.db.session.query(self.Order).all()
            return stream_with_context(str(self.is_locked()) for _ in range(2))

        self.assertEqual(self.post("/long/stream").text, "FalseFalse")


class TransactionsWithExplicitBegin(TransactionsThatBeginBeforeReading):
    """The application sends BEGIN itself, as SQLAlchemy's documentation recommends for savepoints in SQLite."""

    __test__ = True
    begin = "BEGIN"

    def setUp(self):
        super().setUp()
        with self.app.app_context():
            engine = self.db.engine
        engine.dispose()
        event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql(self.begin))

    def test_another_connection_can_write_until_the_views_first_statement(self):
        def pay():
            locks = [self.is_locked()]
            with self.db.engine.begin() as other:
                other.exec_driver_sql("INSERT INTO 'order' (what) VALUES ('pending')")
            self.db.session.query(self.Order).all()
            locks.append(self.is_locked())
            self.add()
            return str(locks)

        policies = {"repeatable": {"repeatable": True, "lock": "order"}, "atomic": {"atomic": True}}
        for name, policy in policies.items():
            self.app.post(f"/pending/{name}/7", endpoint=f"pending {name}")(once(**policy)(pay))
        for name in policies:
            self.assertEqual(self.post(f"/pending/{name}/7", name).text, "[False, True]")
        self.assertEqual(self.orders(), ["pending", "tea"] * 2)

    def test_a_claim_that_has_read_waits_for_the_lock(self):
        def overtake(connection, cursor, sql, *_):
            if sql.startswith("SELECT state") and self.charged == ["tea"] and not drivers.has_write_lock(connection):
                with closing(sqlite3.connect(engine.url.database)) as other, other:
                    other.execute("INSERT INTO 'order' (what) VALUES ('another')")

        with self.app.app_context():
            engine = self.db.engine
        with closing(sqlite3.connect(engine.url.database)) as other:
            other.execute("PRAGMA journal_mode = WAL")
        self.post("/tea")
        event.listen(engine, "after_cursor_execute", overtake)
        self.assertEqual(self.post("/milk").text, "ordered")

    def test_a_late_worker_commits_no_write_that_looks_like_a_read(self):
        insert = "INSERT INTO 'order' (what) VALUES ('late')"

        @self.app.post("/looks/<how>")
        @once
        def write(how):
            orders = self.db.session
            orders.query(self.Order).all()
            if how == "columns":
                orders.execute(self.db.text(f"{insert} RETURNING id").columns(self.Order.id)).all()
            else:
                orders.connection().connection.cursor().execute(insert)
            orders.commit()
            return "ordered"

        with mock.patch.object(_work.Work, "mark", side_effect=_work.LeaseLost):
            for how in "columns", "cursor":
                self.post(f"/looks/{how}", how)
        self.assertEqual(self.orders(), [])

    def test_probing_the_write_lock_never_acquires_it(self):
        with self.app.app_context(), self.db.engine.connect() as connection:
            other = sqlite3.connect(self.db.engine.url.database, timeout=0, isolation_level=None)
            self.addCleanup(other.close)
            other.execute("BEGIN IMMEDIATE")
            connection.begin()
            # The other writer finishes exactly during the probe.
            connection.connection.set_trace_callback(lambda sql: "_version" in sql and other.rollback())
            self.assertFalse(drivers.has_write_lock(connection))
            other.execute("BEGIN IMMEDIATE")
            other.rollback()
            connection.exec_driver_sql("DELETE FROM 'order'")
            self.assertTrue(drivers.has_write_lock(connection))

    def test_the_write_lock_is_held_between_a_check_and_its_write(self):
        def spend():
            if not self.db.session.query(self.Order).count():
                with closing(sqlite3.connect(self.db.engine.url.database, timeout=0)) as other:
                    self.assertRaisesRegex(sqlite3.OperationalError, "locked", other.execute, "BEGIN IMMEDIATE")
                self.add()
            return "spent"

        policies = {"BEGIN": DATABASE, "BEGIN IMMEDIATE": {}}
        for number, policy in enumerate(policies.values()):
            self.app.post(f"/spend/{number}", endpoint=str(number))(once(**policy)(spend))
        for number, begin in enumerate(policies):
            self.begin = begin
            self.assertEqual((self.post(f"/spend/{number}", str(number)).text, self.orders()), ("spent", ["tea"]))
            with self.app.app_context(), self.db.engine.begin() as connection:
                connection.exec_driver_sql("DELETE FROM 'order'")

    def test_an_explicit_write_lock_is_not_released(self):
        def write():
            with closing(sqlite3.connect(self.db.engine.url.database, timeout=0)) as other:
                self.assertRaisesRegex(sqlite3.OperationalError, "locked", other.execute, "BEGIN IMMEDIATE")

        self.app.post("/only/database")(once(only_database=True)(lambda: self.read("slow") or "read"))
        self.meanwhile = write
        self.assertEqual(self.post("/only/database").text, "read")
        self.begin = "BEGIN IMMEDIATE"
        self.assertEqual(self.post("/slow").text, "ordered")


@unittest.skipIf(sys.version_info < (3, 12), "sqlite3 has no autocommit attribute")
class TransactionsWithoutDriverAutocommit(TransactionsThatBeginBeforeReading):
    """The driver has ``autocommit=False``, as SQLAlchemy's documentation recommends from Python 3.12."""

    __test__ = True
    engine_options = {"connect_args": {"autocommit": False}}


if __name__ == "__main__":
    unittest.main()
