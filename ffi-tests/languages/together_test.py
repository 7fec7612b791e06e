"""Tests examples/php/together.php on SQLite and on each server whose URL is set. Arguments are passed to PHP."""

import os
import subprocess
import sys
import tempfile
import unittest
import uuid
from pathlib import Path
from urllib.parse import urlsplit

PHP = ["php", "-d", "ffi.enable=1", *sys.argv[1:], str(Path(__file__).with_name("order.php"))]


class Sqlite(unittest.TestCase):
    prepared = ""

    def database(self) -> list[str]:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        return [f"sqlite:{directory.name}/shop.db", ""]

    def setUp(self) -> None:
        self.login, self.key = self.database(), uuid.uuid4().hex
        self.assertEqual([self.order("migrates"), self.order("migrates")], [b"", b""])

    def start(self, mode: str = "orders") -> "subprocess.Popen[bytes]":
        command, environment = [*PHP, *self.login, self.key, mode], {**os.environ, "PREPARED": self.prepared}
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
        self.addCleanup(process.kill)
        return process

    def order(self, mode: str = "orders") -> bytes:
        process = self.start(mode)
        output = process.communicate()[0]
        self.assertEqual(process.returncode, 0, output)
        return output

    def test_concurrent_duplicates_order_once(self) -> None:
        orders = [self.start() for _ in range(8)]
        responses = {order.communicate()[0] for order in orders}
        self.assertEqual(len(responses), 1, responses)
        self.assertIn(responses.pop(), [b"\xff\0'%d" % order.pid for order in orders])
        self.assertEqual(self.order("counts"), b"1")
        self.assertEqual(self.order("differs"), f"{self.key}: mismatch".encode())

    def test_exception_rolls_back_rows_and_key(self) -> None:
        self.assertEqual([self.order("fails"), self.order("counts")], [b"declined", b"0"])
        self.assertEqual([self.order("returns nothing"), self.order(), self.order("counts")], [b"", b"", b"1"])

    def test_killed_process_rolls_back_rows_and_key(self) -> None:
        first = self.start("hangs")
        assert first.stdout is not None
        self.assertEqual(first.stdout.readline(), b"working\n")
        second = self.start()
        first.kill()
        first.communicate()
        self.assertEqual(second.communicate()[0], b"\xff\0'%d" % second.pid)
        self.assertEqual(self.order("counts"), b"1")


def login(driver: str, url: str) -> list[str]:
    server = urlsplit(url)
    return [f"{driver}:host={server.hostname};port={server.port};dbname={server.path[1:]}", server.username or ""]


if "ONCEFLIGHT_TEST_POSTGRES" in os.environ:

    class Postgres(Sqlite):
        def database(self) -> list[str]:
            return login("pgsql", os.environ["ONCEFLIGHT_TEST_POSTGRES"])


if "ONCEFLIGHT_TEST_MYSQL" in os.environ:

    class Mysql(Sqlite):
        def database(self) -> list[str]:
            dsn, user = login("mysql", os.environ["ONCEFLIGHT_TEST_MYSQL"])
            return [f"{dsn};charset=utf8mb4", user]

    class MysqlWithPreparedStatements(Mysql):
        prepared = "yes"


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
