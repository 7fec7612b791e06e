"""Kills the workers of the FastAPI example. The single-process tests are in fastapi_cases.py."""

import json
import sqlite3
import unittest
from base64 import b64encode

import crash_harness
from test_servers import ProcessCase


class FastApi(ProcessCase):
    def test_killed_workers_charge_each_order_at_most_once(self):
        port, database, charges = crash_harness.free_port(), self.folder / "orders.db", self.folder / "charges.txt"
        api = {"DATABASE_URL": f"sqlite:///{database}", "SHOP_CHARGES": str(charges), "SHOP_BANK_SECONDS": "0.05"}
        api["SHOP_BANK"] = "without keys"
        # Loading the app creates the tables.
        self.start("python", "-c", "import crash_harness; crash_harness.fastapi_orders()", **api).wait()
        command = f"python -m uvicorn --port {port} --workers 3 --factory crash_harness:fastapi_orders"
        server = self.start(*command.split(), **api)
        self.assertEqual(crash_harness.send(port, "GET", "/docs", {})[0], 200)
        ada = {"Authorization": "Basic " + b64encode(b"ada:tea").decode(), "Content-Type": "application/json"}

        def post(path, number, **fields):
            return crash_harness.send(
                port, "POST", path, {**ada, "Idempotency-Key": str(number)}, json.dumps(fields).encode()
            )

        for number in range(1, crash_harness.ORDERS + 1):
            self.assertEqual(post("/orders", number, article="lamp"), (201, f'{{"order":{number}}}'))
        results, charged = crash_harness.order_while_killing_workers(
            server, charges, lambda it: post(f"/orders/{it}/pay", it, card="4242")
        )
        with sqlite3.connect(database) as connection:
            paid = dict(connection.execute("SELECT id, receipt IS NOT NULL FROM orders"))
        for number, result in results.items():
            self.assertLessEqual(charged[f"order {number}"], 1)
            # Either the payment and its response were committed, or the order is blocked for an operator.
            self.assertEqual(result, {200} if paid[number] else {"outcome-unknown"}, f"order {number}")


if __name__ == "__main__":
    unittest.main()
