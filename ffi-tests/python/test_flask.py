"""Runs the Flask example under gunicorn. The single-process tests are in flask_cases.py."""

import sqlite3
import unittest

import crash_harness
from test_servers import ProcessCase

from capi import Thread, until


class Flask(ProcessCase):
    def serve(self, workers, bank_seconds, orders):
        """Starts the example under gunicorn, and creates some unpaid orders."""
        self.port, self.database = crash_harness.free_port(), self.folder / "tickets.db"
        self.charges = self.folder / "charges.txt"
        self.charges.touch()
        site = {
            "FLASK_SQLALCHEMY_DATABASE_URI": f"sqlite:///{self.database}",
            "SHOP_CHARGES": str(self.charges),
            "SHOP_BANK": "without keys",
            "SHOP_BANK_SECONDS": bank_seconds,
        }
        command = (
            f"python -m gunicorn --preload --bind 127.0.0.1:{self.port} --workers {workers} crash_harness:flask_site()"
        )
        server = self.start(*command.split(), **site)
        for _ in range(orders):
            status, form = crash_harness.send(self.port, "GET", "/", {})
            self.assertEqual(status, 200)
            key = form.split('name="idempotency_key" value="')[1].split('"')[0]
            fields = f"tickets=2&idempotency_key={key}".encode()
            self.assertEqual(crash_harness.send(self.port, "POST", "/", crash_harness.FORM, fields)[0], 302)
        return server

    def pay(self, number, **headers):
        path = f"/orders/{number}/pay"
        return crash_harness.send(self.port, "POST", path, {**crash_harness.FORM, **headers}, b"card=4242")

    def paid(self):
        with sqlite3.connect(self.database) as connection:
            return dict(connection.execute("SELECT id, receipt IS NOT NULL FROM orders"))

    def test_duplicate_requests_do_not_occupy_all_workers(self):
        self.serve(workers=2, bank_seconds="60", orders=1)
        clicks = [Thread(self.pay, 1, Accept="text/html") for _ in range(4)]
        crash_harness.wait_for_charge(self.charges, 0)
        self.assertEqual(crash_harness.send(self.port, "GET", "/", {})[0], 200)
        self.assertEqual(self.paid()[1], 0, "the bank is still working")
        until(lambda: sum(click.is_alive() for click in clicks) == 1, "a response to each duplicate")
        pages = [click for click in clicks if not click.is_alive()]
        self.assertTrue(all("still working on it" in page.result()[1] for page in pages))

    def test_killed_workers_charge_each_order_at_most_once(self):
        server = self.serve(workers=4, bank_seconds="0.05", orders=crash_harness.ORDERS)

        # A duplicate without the first request's key would take the lock of the paid order. If its worker were killed
        # then, that lock would be blocked, as after any crash of a view that isn't repeatable.
        def pay_with_key(number):
            return self.pay(number, **{"Idempotency-Key": str(number)})

        results, charged = crash_harness.order_while_killing_workers(server, self.charges, pay_with_key)
        paid = self.paid()
        self.assertEqual(len(paid), crash_harness.ORDERS)
        for number, result in results.items():
            self.assertLessEqual(charged[f"order {number}"], 1)
            # Either the payment and its response were committed, or the order is blocked for an operator.
            self.assertEqual(result, {302} if paid[number] else {"outcome-unknown"}, f"order {number}")


if __name__ == "__main__":
    unittest.main()
