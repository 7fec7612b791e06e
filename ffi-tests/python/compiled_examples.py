"""Runs the Rust example servers through a long outage of their store, and without threads.

pytest runs this file only if it is named, because it needs the examples beside the C library:

    cargo build -p onceflight -p onceflight-c --all-features --lib --examples
    pytest --all ffi-tests/python/compiled_examples.py
"""

import json
import socket
import sqlite3
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from recipe_programs import RecipeTest, poll

from capi import LIBRARY, PATIENCE

PROGRAMS = Path(LIBRARY).absolute().parent / "examples"
ORDER = json.dumps({"from": "ada", "to": "bob", "cents": 100})


def post(server, path, key):
    with closing(HTTPConnection(*server.address(), timeout=2 * PATIENCE)) as connection:
        connection.request("POST", path, ORDER, {"Idempotency-Key": key, "Authorization": "Bearer 5e55104"})
        response = connection.getresponse()
        return response.status, response.read()


class RustServers(RecipeTest):
    def test_the_axum_shop_and_the_payments_api_outlast_a_long_outage(self):
        """Both servers share one outage, because it takes minutes."""
        self.start_store("postgres")
        shop = self.spawn(["env", f"DATABASE_URL={self.store_url}", "ADDRESS=127.0.0.1:0", PROGRAMS / "axum"])
        bank = self.spawn([PROGRAMS / "payments", "--listen", "127.0.0.1:0", "--db", "ledger.db", "--pause-ms", 0])

        def order_and_pay(key):
            return [post(shop, "/orders", key), post(bank, "/payments", key)]

        def statuses(key):
            return [status for status, _ in order_and_pay(key)]

        first = order_and_pay("before")
        with closing(sqlite3.connect(self.folder / "ledger.db", timeout=PATIENCE)) as ledger:
            ledger.execute("BEGIN IMMEDIATE")
            with self.long_outage():
                self.assertNotIn(201, statuses("during"))
            ledger.rollback()
            poll(lambda: statuses("during") == [201, 201], "the recovery")
            self.assertEqual(order_and_pay("before"), first)
            self.assertEqual(ledger.execute("SELECT count(*) FROM payments").fetchall(), [(2,)])

    def test_a_node_accepts_connections_again_after_a_lack_of_threads(self):
        node = self.spawn([PROGRAMS / "replicated_kv", "--id", 1, "--listen", "127.0.0.1:0", "--data", "node"])

        def connect():
            client = socket.create_connection(node.address(), PATIENCE)
            self.addCleanup(client.close)
            return client

        def assert_responds():
            client = connect()
            client.sendall(b'{"ask":"read","key":"x"}\n')
            self.assertEqual(client.recv(1), b"{")

        assert_responds()
        with node.without_new_threads():
            self.assertEqual(connect().recv(1), b"")
        assert_responds()
