"""Tests the URLs of other clients, and what the constructor reports."""

import importlib.util
import os
import socket
import subprocess
import sys
import tempfile
import unittest
import uuid

from stores import PATIENCE
from support import onceflight


def stderr_of_constructor(url):
    """Constructs a table in a program that has not configured logging."""
    program = f"import onceflight; onceflight.Table({url!r}, store_timeout={PATIENCE})"
    environment = {**os.environ, "PYTHONPATH": os.path.dirname(os.path.dirname(onceflight.__file__))}
    command = [sys.executable, "-c", program]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stderr


class Outage(unittest.TestCase):
    def test_constructor_leaves_an_outage_to_the_first_call(self):
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            self.assertEqual(stderr_of_constructor(f"redis://127.0.0.1:{refusing.getsockname()[1]}"), "")


@unittest.skipUnless("ONCEFLIGHT_TEST_SERVERS" in os.environ, "needs scripts/servers.sh run")
class Urls(unittest.TestCase):
    def test_schemes_of_other_clients_reach_the_same_records(self):
        for scheme, server in (
            ("postgresql+psycopg", "POSTGRES"),
            ("postgresql+asyncpg", "POSTGRES"),
            ("valkey", "REDIS"),
        ):
            url, key = os.environ[f"ONCEFLIGHT_TEST_{server}"], uuid.uuid4().hex
            with self.subTest(scheme), onceflight.Table(url, store_timeout=PATIENCE) as first:
                first.run(key, lambda: "done")
                with onceflight.Table(f"{scheme}://{url.partition('://')[2]}", store_timeout=PATIENCE) as second:
                    self.assertEqual(second.run(key, self.fail), "done")

    def test_statements_are_found_by_the_url_of_a_driver(self):
        for scheme, driver in ("postgres", "postgresql+psycopg"), ("mysql", "mysql+pymysql"):
            url = os.environ[f"ONCEFLIGHT_TEST_{scheme.upper()}"]
            self.assertEqual(onceflight.sql(url.replace(scheme, driver, 1), "purge"), onceflight.sql(url, "purge"))

    def test_constructor_prints_the_warnings_of_its_store(self):
        with tempfile.NamedTemporaryFile() as passwords:
            os.chmod(passwords.name, 0o644)
            url = f"{os.environ['ONCEFLIGHT_TEST_POSTGRES']}?passfile={passwords.name}"
            self.assertIn("other users may read it", stderr_of_constructor(url))

    def test_errors_omit_the_password(self):
        for scheme in "postgresql+psycopg", "valkey", "valkeys":
            for rest in "ada:sesame@127.0.0.1:port/0", "ada:sesame@127.0.0.1/0?mistyped=1":
                with self.subTest(f"{scheme}://{rest}"), self.assertRaises(onceflight.InvalidArgument) as raised:
                    onceflight.Table(f"{scheme}://{rest}")
                self.assertNotRegex(str(raised.exception), "sesame|no store")


@unittest.skipUnless("ONCEFLIGHT_TEST_POSTGRES" in os.environ, "needs scripts/servers.sh run")
@unittest.skipUnless(importlib.util.find_spec("psycopg"), "needs psycopg")
class HiddenTable(unittest.TestCase):
    def new_schema(self):
        import psycopg

        connection = psycopg.connect(os.environ["ONCEFLIGHT_TEST_POSTGRES"], autocommit=True)
        self.addCleanup(connection.close)
        name = f"shop_{uuid.uuid4().hex}"
        connection.execute(f"CREATE SCHEMA {name}")
        self.addCleanup(connection.execute, f"DROP SCHEMA {name} CASCADE")
        return name

    def table(self, *search_path):
        url = f"{os.environ['ONCEFLIGHT_TEST_POSTGRES']}?options=-csearch_path%3D{','.join(search_path)}"
        table = onceflight.Table(url, completed_ttl=3600, store_timeout=PATIENCE)
        self.addCleanup(table.close)
        return table

    def test_constructor_rejects_a_new_table_in_front_of_another(self):
        old, new = self.new_schema(), self.new_schema()
        self.table(old).run("order", lambda: "old")
        with self.assertRaisesRegex(onceflight.InvalidArgument, f"{new} would hide the keys in schema {old}"):
            self.table(new, old)
        # The error names these two remedies.
        self.assertEqual(self.table(old, new).run("order", self.fail), "old")
        self.table(new).run("order", lambda: "new")
        self.assertEqual(self.table(new, old).run("order", self.fail), "new")

    def test_table_that_the_role_cannot_write_hides_none_of_its_keys(self):
        import psycopg

        others, own = self.new_schema(), self.new_schema()
        self.table(others)
        server = os.environ["ONCEFLIGHT_TEST_POSTGRES"]
        with psycopg.connect(server, autocommit=True) as admin:
            admin.execute(f"CREATE ROLE {own} LOGIN; ALTER SCHEMA {own} OWNER TO {own}")
            admin.execute(f"GRANT USAGE ON SCHEMA {others} TO {own}")
        url = f"{server}?user={own}&options=-csearch_path%3D{own},{others}"
        with onceflight.Table(url, completed_ttl=3600, store_timeout=PATIENCE) as table:
            self.assertEqual(table.run("order", lambda: "own"), "own")


if __name__ == "__main__":
    unittest.main()
