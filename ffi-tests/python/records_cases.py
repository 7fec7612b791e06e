"""Tests the operations of onceflight/_once/records.py in each database."""

import os
import re
import tempfile
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.exc import OperationalError

from onceflight._http.rules import KEEP, Verdict
from onceflight._once.records import (
    BLOCKED,
    DONE,
    IN_PROGRESS,
    MISMATCH,
    RELEASED,
    UNKNOWN,
    Alias,
    ExpiredLead,
    Name,
    Records,
    SqlLead,
    StoredResponse,
)

SCOPE = b"onceflight: routes"
PAID = Verdict(KEEP, None, 201, b"\xff\0paid by 5", None)


class Sqlite(unittest.TestCase):
    def connect(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        return create_engine(f"sqlite:///{directory.name}/shop.db")

    def setUp(self):
        self.engine, self.sent = self.connect(), []
        self.addCleanup(self.engine.dispose)
        self.assertFalse(self.call("has_tables"))
        self.call("create_tables")
        self.assertTrue(self.call("has_tables"))

    def call(self, operation, *arguments, engine=None):
        """Calls a method of `Records` in a transaction of its own."""

        def execute(sql, values):
            self.sent.append(sql)
            result = connection.execute(text(sql), values)
            return result.all() if result.returns_rows else result.rowcount

        with (engine or self.engine).begin() as connection:
            return getattr(Records(self.engine.dialect.name, execute), operation)(*arguments)

    def claim(self, key=b"k", lease=600, payload=None, token=None, note="", alias=None, is_repeatable=False):
        return self.call("claim", Name(SCOPE, key, payload), token or os.urandom(16), lease, note, alias, is_repeatable)

    def test_a_settled_lead_is_replayed(self):
        lead = self.claim()
        self.assertEqual([self.claim(token=lead.token), self.claim()], [lead, IN_PROGRESS])
        self.assertEqual(self.claim(payload=b"other"), MISMATCH)
        self.assertTrue(
            self.call("renew", lead, 900) and self.call("mark", lead) and self.call("settle", lead, PAID, 600)
        )
        self.assertEqual(self.claim(), StoredResponse(201, PAID.data))
        self.assertEqual([self.call("drop_answers", scope, b"by 5", b"nobody") for scope in (b"other", SCOPE)], [0, 1])
        self.call("settle", self.claim(b"second"), PAID, 600)
        self.assertEqual(self.call("drop_answers", SCOPE, b"nobody", b"ond"), 1)
        self.call("purge")
        self.assertEqual([self.claim(), self.claim(b"second")], [StoredResponse(201, DONE.data)] * 2)

    def test_one_concurrent_claim_leads_in_any_prior_state(self):
        epochs = []
        for verdict in RELEASED, PAID, RELEASED:
            with ThreadPoolExecutor(4) as pool:
                claimed = list(pool.map(lambda _: self.claim(), range(4)))
            (lead,) = [it for it in claimed if it != IN_PROGRESS]
            self.assertTrue(self.call("settle", lead, verdict, 0))
            epochs.append(lead.epoch)
        self.assertEqual(epochs, sorted(set(epochs)))

    def test_a_claim_is_withdrawn_by_its_token(self):
        lead = self.claim()
        self.call("withdraw", Name(SCOPE, b"k"), os.urandom(16))
        self.assertEqual(self.claim(), IN_PROGRESS)
        self.call("withdraw", Name(SCOPE, b"k"), lead.token)
        self.assertIsInstance(self.claim(), SqlLead)

    def test_an_alias_resolves_to_the_same_users_first_record(self):
        def claim(key, user=b""):
            return self.claim(key, alias=Alias(b"uuid", user, 600))

        self.call("settle", claim(b"gone"), RELEASED, None)
        first = claim(b"first", b"5")
        self.assertEqual(claim(b"second"), IN_PROGRESS)
        self.call("settle", first, PAID, None)
        self.assertEqual(claim(b"second", b"5"), StoredResponse(201, PAID.data, is_by_alias=True))
        self.assertIsInstance(claim(b"second", b"6"), SqlLead)

    def test_find_reports_the_outcome_of_a_claim_without_writing(self):
        alias = Alias(b"uuid", b"", 600)

        def find(key=b"k", payload=None, token=None):
            self.sent.clear()
            found = self.call("find", Name(SCOPE, key, payload), token or os.urandom(16), alias)
            self.assertEqual([sql for sql in self.sent if re.search("INSERT|UPDATE|DELETE", sql)], [])
            return found

        self.assertIsNone(find())
        lead = self.claim(alias=alias)
        self.assertEqual([find(), find(payload=b"other"), find(token=lead.token)], [IN_PROGRESS, MISMATCH, None])
        self.call("settle", lead, PAID, 600)
        self.assertEqual(
            [find(), find(b"second")],
            [StoredResponse(201, PAID.data), StoredResponse(201, PAID.data, is_by_alias=True)],
        )

    def test_a_completed_record_is_found_by_its_suffix_and_released(self):
        self.call("settle", self.claim(b"pay: order 7"), PAID, None)
        self.claim(b"refund: order 7")
        self.assertEqual(self.call("completed", SCOPE, b"order 7"), [b"pay: order 7"])
        released = [self.call("release", Name(SCOPE, key)) for key in (b"pay: order 7", b"refund: order 7")]
        self.assertEqual(released, [True, False])
        self.assertIsInstance(self.claim(b"pay: order 7"), SqlLead)

    def test_an_expired_lead_is_recovered_by_its_mark(self):
        late = self.claim(lease=0, is_repeatable=True)
        self.assertIsNone(self.call("recover", self.claim()))
        self.assertFalse(self.call("mark", late))
        self.assertTrue(self.call("mark", self.claim(lease=0), PAID, 600))
        self.assertIsNone(self.call("recover", self.claim()))
        self.assertEqual(self.claim(), StoredResponse(201, PAID.data))

    def test_operators_decide_unknown_outcomes(self):
        lead = self.claim(note="POST /tée")
        self.assertFalse(self.call("decide", lead.epoch, RELEASED), "the lease has not expired")
        self.call("mark", lead)
        self.call("settle", lead, BLOCKED, None)
        self.assertEqual(self.call("recover", ExpiredLead(lead.id, lead.epoch)), UNKNOWN)
        (found,) = self.call("undecided", SCOPE, 60)
        values = [found[name] for name in ("epoch", "key", "note", "has_committed")]
        self.assertEqual(values, [lead.epoch, b"k", "POST /tée".encode(), 1])
        self.assertTrue(self.call("decide", lead.epoch, PAID))
        self.assertEqual([self.call("mark", lead), self.claim()], [False, StoredResponse(201, PAID.data)])

    def test_a_lease_with_another_id_of_this_boot_is_not_undecided(self):
        """A process that cannot read the ID stores zeros, and a container can have a boot ID of its own."""
        if self.engine.dialect.name != "sqlite":
            self.skipTest("only SQLite stores a boot ID")
        self.claim(lease=1)
        for boot in ("zeroblob(16)", "randomblob(16)"):
            with self.engine.begin() as connection:
                connection.execute(text(f"UPDATE onceflight_records SET boot = {boot}"))
            self.assertEqual(self.call("undecided", SCOPE, 600), [])


class Server(Sqlite):
    def setUp(self):
        self.name = f"shop_{uuid.uuid4().hex[:12]}"
        self.url = make_url(os.environ[self.variable]).set(drivername=self.driver)
        self.root = create_engine(self.url, isolation_level="AUTOCOMMIT")
        self.addCleanup(self.root.dispose)
        super().setUp()

    def sql(self, statement):
        with self.root.connect() as connection:
            result = connection.execute(text(statement))
            return result.all() if result.returns_rows else None


class Postgres(Server):
    variable, driver = "ONCEFLIGHT_TEST_POSTGRES", "postgresql+psycopg"

    def connect(self):
        schema = f'"{self.name}?%\\:a\'"'  # The name has characters that drivers treat as placeholders or escapes.
        self.sql(f"CREATE SCHEMA {schema}")
        self.addCleanup(self.sql, f"DROP SCHEMA {schema} CASCADE")
        options = {"options": f"-csearch_path={schema}"}
        return create_engine(self.url, connect_args=options, isolation_level="AUTOCOMMIT")

    def test_a_claim_and_a_replay_are_one_statement_each(self):
        alias = Alias(b"uuid", b"5", 600)
        self.sent.clear()
        lead = self.claim(note="POST /pay", alias=alias)
        self.assertEqual(len(self.sent), 1)
        self.assertTrue(self.call("settle", lead, PAID, None, engine=self.root), "with another search_path")
        self.sent.clear()
        self.assertEqual((self.claim(alias=alias), len(self.sent)), (StoredResponse(201, PAID.data), 1))


class Mysql(Server):
    variable, driver = "ONCEFLIGHT_TEST_MYSQL", "mysql+mysqldb"

    def connect(self):
        self.sql(f"CREATE DATABASE {self.name}")
        self.addCleanup(self.sql, f"DROP DATABASE {self.name}")
        return create_engine(self.url.set(database=self.name), isolation_level="READ COMMITTED")

    def test_a_user_without_create_privilege_keeps_the_old_procedure(self):
        self.sql(f"ALTER PROCEDURE {self.name}.onceflight_claim COMMENT '1'")
        self.sql(f"CREATE USER {self.name}")
        self.addCleanup(self.sql, f"DROP USER {self.name}")
        self.sql(f"GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE, ALTER ROUTINE ON {self.name}.* TO {self.name}")
        engine = create_engine(self.url.set(username=self.name, database=self.name))
        self.addCleanup(engine.dispose)
        revision = f"SELECT routine_comment FROM information_schema.routines WHERE routine_schema = '{self.name}'"
        with self.assertRaisesRegex(OperationalError, "CREATE command denied"):
            self.call("create_tables", engine=engine)
        self.assertEqual(self.sql(revision), [("1",)])
        self.call("create_tables")
        self.assertGreater(int(self.sql(revision)[0][0]), 1)
        self.call("create_tables", engine=engine)


del Server
if Postgres.variable not in os.environ:
    del Postgres
if Mysql.variable not in os.environ:
    del Mysql

if __name__ == "__main__":
    unittest.main()
