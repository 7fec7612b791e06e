"""Tests the URLs of other clients, and which warnings the constructor prints."""

import importlib.util
import os
import socket
import subprocess
import sys
import unittest
import uuid

from stores import PATIENCE
from support import onceflight

HIDES = "hides the one in schema"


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

    def stderr_of_constructor(self, *search_path):
        url = f"{os.environ['ONCEFLIGHT_TEST_POSTGRES']}?options=-csearch_path%3D{','.join(search_path)}"
        return stderr_of_constructor(url)

    def test_constructor_warns_when_it_creates_a_table_in_front_of_another(self):
        old, new = self.new_schema(), self.new_schema()
        self.assertEqual(self.stderr_of_constructor(old, new), "")
        self.assertRegex(self.stderr_of_constructor(new, old), f"schema {new} {HIDES} {old}")
        self.assertEqual(self.stderr_of_constructor(new, old), "")


if __name__ == "__main__":
    unittest.main()
