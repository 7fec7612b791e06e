"""What customers do with a real browser, in the shop of examples/django_shop. For `make nightly`."""

import unittest
from pathlib import Path

import chromium
import wsgi_servers
from test_django import COMMAND, PATH, django

from stores import Sqlite
from support import until


class Shop(Sqlite):
    settings = "django_bank"

    def setUp(self):
        super().setUp()
        self.charges = Path(self.path).with_name("charges.txt")
        self.charges.touch()
        self.answers = self.charges.with_name("the bank answers")
        self.answers.touch()
        settings = {
            "DJANGO_SETTINGS_MODULE": self.settings,
            "SHOP_DATABASE": self.path,
            "SHOP_CHARGES": str(self.charges),
        }
        made = django("migrate", "-v0", **settings)
        self.assertEqual(made.returncode, 0, made.stdout)
        self.environment = settings
        self.server = wsgi_servers.Server(COMMAND, **settings, PYTHONPATH=PATH)
        self.addCleanup(self.server.close)
        self.url = f"http://{self.server.address}"
        self.browser = self.person()

    def person(self):
        browser = chromium.Browser()
        self.addCleanup(browser.close)
        return browser


@unittest.skipUnless(chromium.PROGRAM, "no Chromium")
class Customers(Shop, unittest.TestCase):
    def order(self, clicks=1):
        self.browser.open(f"{self.url}/", "The one book")
        self.browser.fill(books="2", email="anna@example.com")
        self.browser.click(clicks)
        self.browser.until("Order 1: 2 books")

    def pay(self, card="4242", clicks=1, browser=None):
        browser = browser or self.browser
        browser.fill(card=card)
        browser.click(clicks)

    def charged(self, times):
        self.assertEqual(len(self.charges.read_text().splitlines()), times)

    def test_clicks_reload_and_back(self):
        self.order(clicks=3)
        self.pay(clicks=3)
        self.browser.until("Paid")
        self.browser.run("location.reload()")
        self.browser.until("Paid")
        self.browser.run("history.back()")
        self.browser.until("Paid")
        self.charged(1)

    def test_a_reload_while_the_bank_is_working(self):
        self.answers.unlink()
        self.order()
        self.pay()
        until(self.charges.read_text, "the bank's turn")
        self.browser.call("Page.stopLoading")  # the customer is impatient
        self.pay()
        self.browser.until("still working on it")
        self.answers.touch()
        self.browser.until("Paid")  # the page asks by itself
        self.charged(1)

    def test_a_declined_card_and_another_one(self):
        self.order()
        self.pay("0000")
        self.browser.until("has declined")
        self.pay("4242")
        self.browser.until("Paid")
        self.charged(1)

    def test_two_people_pay_one_order(self):
        self.order()
        other = self.person()
        other.open(f"{self.url}/orders/1/", "Order 1")
        self.pay()
        self.pay(browser=other)
        self.browser.until("Paid")
        other.until("Paid")
        self.charged(1)


@unittest.skipUnless(chromium.PROGRAM, "no Chromium")
class Members(Shop, unittest.TestCase):
    """With a login, which the shop lacks."""

    settings = "django_site"

    def setUp(self):
        super().setUp()
        for name in "anna", "bert":
            options = ("--noinput", "--username", name, "--email", "a@example.com")
            made = django("createsuperuser", *options, **self.environment, DJANGO_SUPERUSER_PASSWORD="secret")
            self.assertEqual(made.returncode, 0, made.stdout)

    def log_in(self, name):
        self.browser.until("Password")
        self.browser.fill(username=name, password="secret")
        self.browser.run("document.querySelector('form').requestSubmit()")
        self.browser.until("The one book")

    def order(self):
        self.browser.fill(books="1", email="a@example.com")
        self.browser.click()

    def test_a_login_that_has_expired(self):
        self.browser.open(f"{self.url}/member/", "Password")
        self.log_in("anna")
        self.browser.run("fetch('/expire/')")
        self.order()
        self.log_in("anna")  # which is what the click has led to
        self.order()
        self.browser.until("anna has order 1")

    def test_two_people_at_one_computer(self):
        key = "document.querySelector('[name=idempotency_key]').value"
        self.browser.open(f"{self.url}/member/", "Password")
        self.log_in("anna")
        annas = self.browser.run(key)
        self.order()
        self.browser.until("anna has order 1")
        self.browser.open(f"{self.url}/expire/", "expired")
        self.browser.open(f"{self.url}/member/", "Password")
        self.log_in("bert")
        self.browser.run(f"{key} = '{annas}'")  # as if the browser had kept her form
        self.order()
        self.browser.until("bert has order 2")


if __name__ == "__main__":
    unittest.main()
