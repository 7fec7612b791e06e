"""Tests the durability and the upkeep of records on an application's own connection."""

import os
import unittest
import uuid

from sqlalchemy import create_engine, make_url, text

from onceflight import InvalidArgument
from onceflight._once.records import Name, Records


class Case(unittest.TestCase):
    def connect(self, url):
        engine = create_engine(url)
        self.addCleanup(engine.dispose)
        self.connection, self.sent = engine.connect(), []
        self.addCleanup(self.connection.close)
        return Records(engine.dialect.name, self.execute)

    def connect_to_server(self, variable, driver):
        if variable not in os.environ:
            self.skipTest("needs scripts/servers.sh run")
        return self.connect(make_url(os.environ[variable]).set(drivername=driver))

    def execute(self, sql, values=None):
        self.sent.append(sql)
        result = self.connection.execute(text(sql), values)
        return result.all() if result.returns_rows else result.rowcount


class Sqlite(Case):
    def test_one_purge_deletes_a_thousand_rows(self):
        records = self.connect("sqlite://")
        records.create_tables()
        self.execute("""
            WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1005)
            INSERT INTO onceflight_records (id, scope, key, state, token, attempt, boot, expires, status, body)
            SELECT randomblob(16), x'', x'', 2, randomblob(16), 1, randomblob(16), 1000, 200, x'' FROM numbers""")
        records.purge()
        self.assertEqual(self.execute("SELECT count(*) FROM onceflight_records"), [(5,)])


class Mysql(Case):
    def test_only_a_repeated_claim_rewrites_its_row(self):
        """A transaction that changes no row commits without waiting for the disk."""
        records = self.connect_to_server("ONCEFLIGHT_TEST_MYSQL", "mysql+mysqldb")
        records.create_tables()
        name, token = Name(b"claims", uuid.uuid4().bytes), os.urandom(16)

        def claim():
            lead = records.claim(name, token, 600, "", None, False)
            self.connection.commit()
            return lead, self.execute("SELECT lease_until FROM onceflight_records WHERE id = :id", {"id": lead.id})

        self.sent.clear()
        lead, first_row = claim()
        self.assertEqual([sql for sql in self.sent if sql.startswith("UPDATE")], [])
        same_lead, second_row = claim()
        self.assertEqual(same_lead, lead)
        self.assertNotEqual(second_row, first_row)


class Postgres(Case):
    def test_a_table_that_would_hide_another_is_rejected(self):
        records = self.connect_to_server("ONCEFLIGHT_TEST_POSTGRES", "postgresql+psycopg")
        old, new = (f"shop_{uuid.uuid4().hex}" for _ in range(2))
        # The transaction never commits, so the schemas need no cleanup.
        self.execute(f"CREATE SCHEMA {old}; CREATE SCHEMA {new}; SET search_path TO {old}")
        records.create_tables()
        self.execute(f"SET search_path TO {new}, {old}")
        with self.assertRaisesRegex(InvalidArgument, f"{new} would hide the keys in schema {old}"):
            records.create_tables()

    def test_a_migration_drops_nothing_in_a_later_schema(self):
        records = self.connect_to_server("ONCEFLIGHT_TEST_POSTGRES", "postgresql+psycopg")
        production = f"shop_{uuid.uuid4().hex}"
        staging = f'"Staging of {production}"'
        self.execute(f"CREATE SCHEMA {production}; CREATE SCHEMA {staging}; SET search_path TO {production}")
        records.create_tables()
        objects = f"SELECT objid FROM pg_depend WHERE refobjid = to_regnamespace('{production}') ORDER BY objid"
        before = self.execute(objects)
        self.execute(f"SET search_path TO {staging}")
        records.create_tables()
        self.execute(f"SET search_path TO {staging}, {production}")
        # A repeated migration has to replace the objects of its own schema.
        self.execute("DROP SEQUENCE onceflight_epochs")
        records.create_tables()
        self.assertEqual(self.execute(objects), before)


if __name__ == "__main__":
    unittest.main()
