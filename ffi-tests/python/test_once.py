"""Records in an application's own database, without any framework: onceflight/_once."""

import contextlib
import json
import logging
import sqlite3
import threading
import unittest
from unittest import mock

from test_servers import HERE, Place

from onceflight import NothingHappened, sql
from onceflight._http.rules import Answer
from onceflight._once import leases, staff
from onceflight._once import work as _work
from onceflight._once.application import Lost, Once, caller_of
from onceflight._once.bodies import of_bytes
from onceflight._once.steps import run
from onceflight._once.terms import Route
from onceflight._once.work import Work

from stores import PATIENCE, Sqlite
from support import onceflight

FORM = "application/x-www-form-urlencoded"
ORDER = Route("pay", "order 7")


class Steps(Sqlite, unittest.TestCase):
    """It is the `Database` of its works."""

    log = logging.getLogger("onceflight.test")
    log.propagate = False

    def setUp(self):
        super().setUp()
        self.once, self.file = Once("sqlite", wait=0), self.path
        self.connection = sqlite3.connect(self.path, isolation_level=None, timeout=0)
        self.addCleanup(self.connection.close)
        self.apart(self.once.records.tables)

    def apart(self, steps, **_):
        self.connection.execute("BEGIN")
        with self.connection:
            return run(steps(), self.execute)

    def execute(self, sql, values):
        cursor = self.connection.execute(sql, values)
        return cursor.rowcount if cursor.description is None else cursor.fetchall()

    def begin(self, *, user=5, body=b"a=1", **options):
        options = options or {"key": "k1"}
        asked = self.once.ask("POST", "/pay", caller=caller_of(user=user), body=of_bytes(body, FORM), **options)
        work = Work(self.once, asked, self)
        for _ in work.pauses():
            work.claim()
        if work.refusal is None:
            work.enter()
            self.addCleanup(work._life.end)
        return work

    def problem(self, **options):
        return dict(self.begin(**options).refusal.headers).get("Onceflight-Problem")

    @contextlib.contextmanager
    def without_lease(self):
        with mock.patch.object(leases, "LEASE", -1), mock.patch.object(_work, "chores"):
            yield

    def listed(self):
        return self.apart(lambda: staff.unknown_outcomes(self.once.records, self.file))

    def test_one_leads_and_all_others_get_its_answer(self):
        work = self.begin()
        self.assertEqual(self.problem(), "in-progress")
        work.settle(Answer(200, [], b"paid"))
        self.assertEqual(self.begin().refusal.body, b"paid")
        self.assertEqual(self.begin(body=b"a=2", key="k1").refusal.code, 422)
        self.assertIsNone(self.begin(user=6, key="k1").refusal)

    def test_a_routes_key_is_everybodys_and_its_answer_one_callers(self):
        self.begin(route=ORDER).settle(Answer(302, [("Location", "/7/")], b""))
        replayed = self.begin(route=ORDER, body=b"another card").refusal
        self.assertEqual(replayed.headers, [("Location", "/7/"), ("Idempotent-Replayed", "true")])
        other = self.begin(route=ORDER, user=6).refusal
        self.assertEqual((other.code, "Location" in dict(other.headers)), (409, False))

    def test_the_log_says_once_that_no_user_was_found(self):
        with self.assertLogs("onceflight") as logged:
            for user in 5, None, None:
                self.begin(user=user, key="k")
        self.assertEqual([record.args for record in logged.records], [("POST", "/pay")])

    def test_nobody_is_told_to_send_a_routes_key_anew(self):
        self.begin(route=ORDER).fail(ValueError())
        told = json.loads(self.begin(route=ORDER).refusal.body)
        self.assertIn("those who run the server can let you send it again", told["detail"])
        self.assertNotIn("key", told["detail"])
        page = self.begin(route=ORDER, field={"accept": "text/html"}.get).refusal
        self.assertIn(b"You may have been charged", page.body)

    def test_what_an_exception_leaves(self):
        for key, error, only_database, is_free in (
            ("k1", ValueError(), False, False),
            ("k2", ValueError(), True, True),
            ("k3", NothingHappened(), False, True),
        ):
            with self.subTest(key, error=error):
                self.begin(key=key, only_database=only_database).fail(error)
                self.assertEqual(self.begin(key=key, only_database=only_database).refusal is None, is_free)

    def test_work_that_outlives_its_lease_is_in_progress_while_it_has_its_lock(self):
        with self.without_lease():
            work = self.begin()
        self.assertEqual(self.problem(), "in-progress")
        work._life._lock._file.close()  # as the end of its process does
        self.assertEqual(self.problem(), "outcome-unknown")

    def test_work_that_was_taken_over_cant_commit(self):
        with self.without_lease():
            late = self.begin(key="k1", only_database=True)
        late._life.end()
        self.begin(key="k1", only_database=True).settle(Answer(200, [], b"paid"))
        self.assertRaises(Lost, late.mark, self.execute)
        late.settle(Answer(200, [], b"late"))
        self.assertEqual(self.begin().refusal.body, b"paid")

    def test_a_mark_tells_what_a_dead_leader_has_said(self):
        def after(key, status):
            with self.without_lease():
                work = self.begin(key=key, only_database=True)
            if status is not None:
                work.note(Answer(status, [], b"paid"))
            work.mark(self.execute)
            work._life.end()
            return self.begin(key=key, only_database=True).refusal

        self.assertEqual((after("k1", 200).body, after("k2", 402), after("k3", None).code), (b"paid", None, 409))

    def test_no_renewal_meets_a_transaction_that_completes_the_record(self):
        """On another node of a cluster, it would abort that transaction."""
        self.file, renewals = None, []

        def states():
            return self.execute("SELECT state FROM onceflight_records ORDER BY state", {})

        with mock.patch.object(_work, "chores"):
            work = self.begin(key="k1", only_database=True)
            work.note(Answer(200, [], b"paid"))
            self.in_background = renewals.append
            work._life._beat()
            work.mark(self.execute)
            work._life._beat()
            self.assertEqual((len(renewals), states()), (1, [(2,)]))

            work = self.begin(key="k2", only_database=True)
            work.note(Answer(200, [], b"paid"))
            self.in_background = lambda _: work.mark(self.execute)  # while a renewal is on its way
            work._life._beat()
            self.assertEqual((work._has_mark, states()[0]), (True, (1,)))

    def test_staff_see_what_nobody_knows_and_decide(self):
        self.begin()
        self.assertEqual(self.listed(), [], "it may still be going on")
        self.begin(key="k2").fail(ValueError())
        (found,) = self.listed()
        self.assertEqual((found.request, found.key, found.has_committed), ("POST /pay, user 5", "k2", False))
        self.assertTrue(self.apart(lambda: staff.decide(self.once.records, self.file, found, False)))
        self.assertEqual(self.listed(), [])
        self.assertIsNone(self.begin(key="k2").refusal)

    def test_a_key_of_two_views_isnt_decided(self):
        for view in "pay", "refund":
            self.begin(route=Route(view, "order 7", "shop")).fail(ValueError())
        with self.assertRaisesRegex(onceflight.InvalidArgument, "shop.refund: order 7; .*shop.pay: order 7"):
            self.apart(lambda: staff.decide(self.once.records, self.file, "order 7", True))
        self.assertTrue(self.apart(lambda: staff.decide(self.once.records, self.file, "pay: order 7", True)))

    def test_the_log_tells_of_work_that_doesnt_end(self):
        told = threading.Event()
        with mock.patch.object(_work, "LONG", -1), mock.patch.object(leases, "LEASE", 0.03):
            with mock.patch.object(self.log, "warning", lambda *_: told.set()):
                self.work = self.begin()
                self.assertTrue(told.wait(PATIENCE))

    def test_what_has_expired_is_dropped_by_the_way(self):
        """By chance, since some servers draw only odd epochs, or none that end in 0."""
        for key in ("k1", "k2"):
            with mock.patch("os.urandom", return_value=bytes(15) + b"1"):
                self.begin(key=key).settle(Answer(200, [], b"paid"))
            self.execute("UPDATE onceflight_records SET expires = 1, lease_until = NULL", {})
        self.assertEqual(self.execute("SELECT count(*) FROM onceflight_records", {}), [(1,)])

    def test_setting_the_clock_forgets_no_answer(self):
        self.begin().settle(Answer(200, [], b"paid"))
        self.execute("UPDATE onceflight_records SET expires = 1", {})
        self.apart(self.once.records.purge)
        self.assertEqual(self.begin().refusal.body, b"paid")

    def test_an_answer_that_mysql_refuses_costs_no_order(self):
        asked, body = self.begin().asked, bytes(10 << 20)
        kept = [len(once.judge(asked, Answer(200, [], body)).data) > len(body) for once in (self.once, Once("mysql"))]
        self.assertEqual(kept, [True, False])

    def test_tables_that_were_dropped_are_told_each_time(self):
        """One exception for all requests would keep the frames of all of them."""
        self.connection.execute("DROP TABLE onceflight_records")
        self.connection.execute("DROP TABLE onceflight_meta")
        errors = []
        for _ in range(2):
            with self.assertRaisesRegex(onceflight.StoreFailed, "run DROP VIEW onceflight_keys") as caught:
                run(self.once.records.tables(), self.execute)
            errors.append(caught.exception)
        self.assertIsNot(*errors)

    def test_a_table_of_the_library_reads_them(self):
        self.begin().settle(Answer(200, [], b"paid"))
        with self.table() as table:
            self.assertEqual(table.run("k", lambda: 1), 1)
        self.assertEqual(self.begin().refusal.body, b"paid")

    def test_texts_need_no_server(self):
        for statement in ("claim", "complete", "release", "abandon", "purge", "schema"):
            self.assertNotIn("{", sql("postgres:", statement).replace("{}", ""))
        with self.assertRaisesRegex(onceflight.InvalidArgument, "this database is oracle"):
            Once("oracle")
        with self.assertRaisesRegex(onceflight.StoreFailed, "needs SQLite 3.37 or newer"):
            run(Once("sqlite").records.tables(), lambda *_: [("3.34.1", 0, 0)])


class InEachDatabase(Place):
    def test_cases(self):
        process = self.start("python", str(HERE / "records_cases.py"))
        self.assertEqual(process.wait(), 0, (self.folder / "said").read_text())


if __name__ == "__main__":
    unittest.main()
