"""Tests a table whose store is unavailable when the program starts."""

import os
import socket
import subprocess
import unittest

from stores import PATIENCE
from support import onceflight

Table = onceflight.Table


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class UnavailableStore(unittest.TestCase):
    def test_table_opens_and_its_calls_fail(self):
        for scheme in ("postgres", "mysql", "redis", "memcached"):
            path = "/shop" if "sql" in scheme or scheme == "postgres" else ""
            with self.subTest(scheme), Table(f"{scheme}://127.0.0.1:{free_port()}{path}", store_timeout=0.2) as table:
                self.assertRaises(onceflight.StoreFailed, table.run, "k", self.fail)

    def test_error_of_the_first_call_has_no_unrelated_context(self):
        for call in (lambda table: table.begin("k"), lambda table: table.run("k", self.fail)):
            with Table(f"redis://127.0.0.1:{free_port()}", store_timeout=0.2) as table:
                with self.assertRaises(onceflight.StoreFailed) as raised:
                    call(table)
                self.assertIsNone(raised.exception.__context__)

    def test_the_first_call_waits_for_a_store_that_is_starting(self):
        port = free_port()
        with Table(f"redis://127.0.0.1:{port}", store_timeout=PATIENCE) as table:
            command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
                try:
                    self.assertEqual(table.run("k", lambda: 7), 7)
                finally:
                    server.kill()

    def test_invalid_url_fails_immediately(self):
        for url in ("postgress://127.0.0.1:1/shop", "redis://127.0.0.1:1?replica=1", "memcached://127.0.0.1:port"):
            self.assertRaises(onceflight.InvalidArgument, Table, url)
        self.assertRaises(onceflight.StoreFailed, Table, os.environ["ONCEFLIGHT_TEST_POSTGRES"] + "_mistyped")

    def test_zero_open_timeout_requires_the_store_at_startup(self):
        self.assertRaises(onceflight.StoreFailed, Table, f"redis://127.0.0.1:{free_port()}", open_timeout=0)
