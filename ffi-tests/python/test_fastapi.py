"""Kills the workers of the FastAPI example. The single-process tests are in fastapi_cases.py."""

import json
import sqlite3
import unittest
from base64 import b64encode

import killed
from test_servers import Place


class FastApi(Place):
    def test_workers_are_killed(self):
        port, database, charges = killed.free_port(), self.folder / "orders.db", self.folder / "charges.txt"
        api = {"DATABASE_URL": f"sqlite:///{database}", "SHOP_CHARGES": str(charges), "SHOP_BANK_SECONDS": "0.05"}
        api["SHOP_BANK"] = "without keys"
        self.start("python", "-c", "import killed; killed.fastapi_orders()", **api).wait()  # makes the tables
        command = f"python -m uvicorn --port {port} --workers 3 --factory killed:fastapi_orders"
        server = self.start(*command.split(), **api)
        self.assertEqual(killed.ask(port, "GET", "/docs", {})[0], 200)
        ada = {"Authorization": "Basic " + b64encode(b"ada:tea").decode(), "Content-Type": "application/json"}

        def post(path, number, **fields):
            return killed.ask(port, "POST", path, {**ada, "Idempotency-Key": str(number)}, json.dumps(fields).encode())

        for number in range(1, killed.ORDERS + 1):
            self.assertEqual(post("/orders", number, article="lamp"), (201, f'{{"order":{number}}}'))
        statuses, charged = killed.storm(server, charges, lambda it: post(f"/orders/{it}/pay", it, card="4242"))
        with sqlite3.connect(database) as connection:
            paid = dict(connection.execute("SELECT id, receipt IS NOT NULL FROM orders"))
        for number, answers in statuses.items():
            self.assertLessEqual(charged[f"order {number}"], 1)
            # Either there are the payment and its answer, or staff are asked.
            self.assertEqual(set(answers), {200} if paid[number] else {409}, f"order {number}")


if __name__ == "__main__":
    unittest.main()
