"""Records in an application's own database, without any framework: onceflight/_once.py and _records_in_sql.py."""

import contextlib
import json
import sqlite3
import unittest
from unittest import mock

from onceflight import NothingHappened, sql
from onceflight._http_rules import Answer
from onceflight._once import Lost, Once, caller_of
from onceflight._records_in_sql import Lead, run

from stores import Sqlite
from support import onceflight

FORM = "application/x-www-form-urlencoded"


class Steps(Sqlite, unittest.TestCase):
    def setUp(self):
        super().setUp()
        self.once = Once("sqlite")
        self.connection = self.connect()
        with self.transaction():
            run(self.once.records.tables(), self.execute)

    def connect(self):
        connection = sqlite3.connect(self.path, isolation_level=None, timeout=0)
        self.addCleanup(connection.close)
        return connection

    @contextlib.contextmanager
    def transaction(self):
        self.connection.execute("BEGIN")
        with self.connection:
            yield

    def execute(self, sql, values):
        cursor = self.connection.execute(sql, values)
        return cursor.rowcount if cursor.description is None else cursor.fetchall()

    def ask(self, *, user=5, body=b"a=1", **options):
        options = options or {"key": "k1"}
        return self.once.ask("POST", "/pay", caller=caller_of(user=user), body=body, content_type=FORM, **options)

    def begin(self, asked):
        for turn in self.once.turns(asked, wait=0):
            with self.transaction():
                turn.take(self.execute)
        return turn.result

    def settle(self, asked, lead, verdict):
        with self.transaction():
            return run(self.once.settle(asked, lead, verdict), self.execute)

    def answer(self, asked, status=200, headers=(), body=b"paid"):
        return self.once.judge(asked, Answer(status, list(headers), body or b""), is_whole=body is not None)

    def status(self, asked):
        found = self.begin(asked)
        self.assertIsInstance(found, Answer)
        return found.code

    def test_one_leads_and_all_others_get_its_answer(self):
        asked = self.ask()
        lead = self.begin(asked)
        self.assertIsInstance(lead, Lead)
        self.assertEqual(self.status(asked), 409)
        self.assertTrue(self.settle(asked, lead, self.answer(asked)))
        self.assertFalse(self.settle(asked, lead, self.answer(asked)), "it is over")
        self.assertEqual(self.begin(asked).body, b"paid")
        self.assertEqual(self.status(self.ask(body=b"a=2")), 422)
        self.assertIsInstance(self.begin(self.ask(user=6)), Lead)

    def test_a_routes_key_is_everybodys_and_its_answer_one_callers(self):
        asked = self.ask(route="order 7")
        self.settle(asked, self.begin(asked), self.answer(asked, 302, [("Location", "/7/")]))
        replayed = self.begin(self.ask(route="order 7", body=b"another card"))
        self.assertEqual(replayed.headers, [("Location", "/7/"), ("Idempotent-Replayed", "true")])
        other = self.begin(self.ask(route="order 7", user=6))
        self.assertEqual((other.code, "Location" in dict(other.headers)), (409, False))

    def test_the_log_says_once_that_no_user_was_found(self):
        with self.assertLogs("onceflight") as logged:
            for user in 5, None, None:
                self.ask(user=user, key="k")
        self.assertEqual([record.args for record in logged.records], [("POST", "/pay")])

    def test_nobody_is_told_to_send_a_routes_key_anew(self):
        asked = self.ask(route="order 7")
        self.settle(asked, self.begin(asked), self.once.judge(asked, error=ValueError()))
        told = json.loads(self.begin(asked).body)
        self.assertIn("those who run the server can let you send it again", told["detail"])
        self.assertNotIn("key", told["detail"])
        page = self.begin(self.ask(route="order 7", field={"accept": "text/html"}.get))
        self.assertIn(b"You may have been charged", page.body)

    def test_what_an_exception_leaves(self):
        for key, error, only_database, is_free in (
            ("k1", ValueError(), False, False),
            ("k2", ValueError(), True, True),
            ("k3", NothingHappened(), False, True),
            ("k4", Lost(), False, True),
        ):
            with self.subTest(key, error=error):
                asked = self.ask(key=key, only_database=only_database)
                self.settle(asked, self.begin(asked), self.once.judge(asked, error=error))
                self.assertEqual(isinstance(self.begin(asked), Lead), is_free)

    def test_work_that_outlives_its_lease_is_in_progress(self):
        """It has the lock of the file."""
        asked = self.ask(lease=0, key="k1")
        lead, other = self.begin(asked), self.connect()
        other.execute("BEGIN")
        self.assertTrue(run(self.once.records.start(lead), lambda sql, values: other.execute(sql, values).fetchall()))
        for turn in self.once.turns(asked, wait=0):
            try:
                with self.transaction():
                    turn.take(self.execute)
            except sqlite3.OperationalError:
                turn.put_off()
        self.assertIn(b"in-progress", turn.result.body)
        other.execute("ROLLBACK")
        self.assertIn(b"outcome-unknown", self.begin(asked).body)

    def test_work_that_was_taken_over_cant_commit_its_answer(self):
        asked = self.ask(lease=0, key="k1", only_database=True)
        late, other = self.begin(asked), self.begin(asked)
        self.assertFalse(self.settle(asked, late, self.answer(asked, body=b"late")))
        self.assertTrue(self.settle(asked, other, self.answer(asked)))
        self.assertFalse(self.settle(asked, late, self.answer(asked, body=b"late")))
        self.assertEqual(self.begin(asked).body, b"paid")

    def test_staff_see_what_nobody_knows_and_decide(self):
        def listed():
            records = self.once.records
            return self.execute(f"SELECT epoch, key FROM onceflight_records WHERE {records.lost}", {})

        self.begin(self.ask())
        self.assertEqual(listed(), [], "it may still be going on")
        asked = self.ask(key="k2")
        self.settle(asked, self.begin(asked), self.once.judge(asked, error=ValueError()))
        ((epoch, key),) = listed()
        self.assertTrue(key.endswith(b"\nPOST /pay, user 5"), key)
        with self.transaction():
            self.assertTrue(run(self.once.records.decide(epoch, self.once.judge(asked, error=Lost())), self.execute))
        self.assertEqual(listed(), [])
        self.assertIsInstance(self.begin(asked), Lead)

    def test_what_has_expired_is_dropped_by_the_way(self):
        """By chance, since some servers draw only odd epochs, or none that end in 0."""
        self.once.keep_for = -60
        for key in ("k1", "k2"):
            asked = self.ask(key=key)
            with mock.patch("os.urandom", return_value=bytes(16)):
                lead = self.begin(asked)
            self.settle(asked, lead, self.answer(asked))
        self.assertEqual(self.execute("SELECT count(*) FROM onceflight_records", {}), [(1,)])

    def test_an_answer_that_mysql_refuses_costs_no_order(self):
        asked, body = self.ask(), bytes(10 << 20)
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
        asked = self.ask()
        self.settle(asked, self.begin(asked), self.answer(asked))
        with self.table() as table:
            self.assertEqual(table.run("k", lambda: 1), 1)
        self.assertEqual(self.begin(asked).body, b"paid")

    def test_texts_need_no_server(self):
        for statement in ("claim", "complete", "release", "abandon", "purge", "schema"):
            self.assertNotIn("{", sql("postgres:", statement).replace("{}", ""))
        with self.assertRaisesRegex(onceflight.InvalidArgument, "this database is oracle"):
            Once("oracle")
        with self.assertRaisesRegex(onceflight.StoreFailed, "needs SQLite 3.37 or newer"):
            run(Once("sqlite").records.tables(), lambda *_: [("3.34.1",)])


if __name__ == "__main__":
    unittest.main()
