"""Tests the shop in browser_site.py, which has logins, with a real browser. `make nightly` runs this file."""

import socket
import threading
import unittest

import chromium
import crash_harness
from browser_slow_bank import SlowBank
from test_servers import HERE, ProcessCase

from capi import Thread

BANK_SECONDS = "0.5"


@unittest.skipUnless(chromium.PROGRAM, "no Chromium")
class Customers(SlowBank, ProcessCase):
    receipt = "Order 1 of ada"

    def setUp(self):
        super().setUp()
        self.charges = self.folder / "charges.txt"
        self.charges.touch()
        self.gate = self.folder / "bank-may-respond"
        self.gate.touch()
        port = crash_harness.free_port()
        command = f"python -m gunicorn --chdir {HERE} --bind 127.0.0.1:{port} --workers 1 --threads 4 browser_site:app"
        site = {"SHOP_DATABASE": f"sqlite:///{self.folder}/shop.db", "SHOP_CHARGES": str(self.charges)}
        self.start(*command.split(), SHOP_BANK_SECONDS=BANK_SECONDS, **site)
        self.assertEqual(crash_harness.send(port, "GET", "/login", {})[0], 200)
        self.proxy = Proxy(port)
        self.addCleanup(self.proxy.close)
        self.url = f"http://127.0.0.1:{self.proxy.port}"
        self.login_path = "/login"
        self.browser = chromium.Browser()
        self.addCleanup(self.browser.close)

    def log_in(self, name):
        self.browser.open(self.url + self.login_path, "Who are you?")
        self.browser.fill(name=name)
        self.browser.click()
        self.browser.until(f"Hello {name}")

    def open_form(self):
        self.log_in("ada")

    def pay(self, card="4242", clicks=1):
        self.browser.fill(card=card)
        self.browser.click(clicks)

    def assert_charged(self, *customers):
        self.assertEqual([line.split()[0] for line in self.charges.read_text().splitlines()], list(customers))

    def test_clicks_reload_and_back_charge_once(self):
        self.log_in("ada")
        self.pay(clicks=3)
        self.browser.until("Order 1 of ada")
        self.browser.run("location.reload()")
        self.browser.until("Order 1 of ada")
        self.browser.run("history.back()")
        self.browser.until("Your card?")
        self.assert_charged("ada")

    def test_the_paid_cart_is_empty_after_the_waiting_page(self):
        self.login_path = "/login?remember"  # Flask renews a permanent session with each response.
        self.double_click("4242")
        self.assertIn("Your cart holds nothing", self.browser.until(self.receipt))
        self.assert_charged("ada")

    def test_a_reload_after_a_broken_connection_charges_once(self):
        self.log_in("ada")
        self.pay()
        crash_harness.wait_for_charge(self.charges, 0)
        self.proxy.cut()
        self.browser.until("")  # Any error page will do.
        self.browser.run("location.reload()")  # Reloading resubmits the form.
        self.browser.until("Order 1 of ada")
        self.assert_charged("ada")

    def test_another_card_is_accepted_after_a_decline(self):
        self.log_in("ada")
        self.pay("0000")
        self.browser.until("was declined")
        self.pay()
        self.browser.until("Order 1 of ada")
        self.assert_charged("ada")

    def test_an_order_succeeds_after_an_expired_login_is_renewed(self):
        self.log_in("ada")
        self.browser.call("Network.clearBrowserCookies")
        self.pay()
        self.browser.until("Who are you?")
        self.assert_charged()
        self.log_in("ada")
        self.pay()
        self.browser.until("Order 1 of ada")
        self.assert_charged("ada")

    def test_two_users_of_one_browser_get_separate_orders(self):
        self.log_in("ada")
        self.pay()
        self.browser.until("Order 1 of ada")
        self.browser.open(f"{self.url}/logout", "Who are you?")
        # Ada's form is resubmitted without a login. Bob then submits a form of his own.
        for steps, then in ((2, "Who are you?"), (0, "Order 2 of bob")):
            if steps == 0:
                self.log_in("bob")
            else:
                self.browser.run(f"history.go(-{steps})")
                self.browser.until("Your card?")
            self.pay()
            self.browser.until(then)
        self.assert_charged("ada", "bob")


class Proxy:
    """A TCP proxy whose connections can be cut."""

    def __init__(self, port):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port, self.backend, self.open = self.listener.getsockname()[1], port, set()
        Thread(self.accept)

    def accept(self):
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            server = socket.create_connection(("127.0.0.1", self.backend))
            self.open |= {client, server}
            for source, target in ((client, server), (server, client)):
                threading.Thread(target=self.forward, args=(source, target), daemon=True).start()

    def forward(self, source, target):
        try:
            while data := source.recv(1 << 16):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
        except OSError:
            pass

    def cut(self):
        while self.open:
            connection = self.open.pop()
            try:
                connection.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
            connection.close()

    def close(self):
        self.listener.close()
        self.cut()


if __name__ == "__main__":
    unittest.main()
