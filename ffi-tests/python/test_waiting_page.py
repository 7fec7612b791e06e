"""Tests a double click at a slow bank over HTTP, in Flask and Django, with two workers."""

import http.client
import re
import shutil
import tempfile
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest import mock
from urllib.parse import urlencode

import databases
import pytest
import wsgi_servers
from sqlalchemy import NullPool, create_engine, make_url

from onceflight.sqlalchemy import decide, unknown_outcomes

from support import PATIENCE, until

BROWSER = {
    "Host": "shop.example",
    "Accept": "text/html",
    "Content-Type": "application/x-www-form-urlencoded",
    "Cookie": "login=ada-k3v9x0q7m2c8z5w1",
}

RECEIPT = 200, "Your receipt"
WAITING = 409, "still working on it"
CARRIED_OUT = 200, "You haven’t been charged a second time."
LOCK_IS_BUSY = 409, "We can’t process your form right now"
NOT_ACCEPTED = 402, "Your request was not accepted"
MAY_BE_CHARGED = 500, "You may have been charged."
NOT_CHARGED = 503, "You haven’t been charged this time."

REPEATABLE_VIEWS = "repeatable", "lock", "field-lock", "key"


class Page(NamedTuple):
    status: int
    text: str


class Customer:
    """A customer who has the form of a new order."""

    def __init__(self, site, view):
        self.server = site.server
        order = uuid.uuid4().hex
        self.path = f"/{view}/{order}"
        self.form = {"order": order, "idempotency_key": str(uuid.uuid4()), "holder": "Ada-Lovelace"}
        self.calls = site.folder / f"{order}.calls"
        self.calls.touch()
        self.gate = site.folder / f"{order}.responds"

    def post(self, fields, server, headers):
        with closing(http.client.HTTPConnection((server or self.server).address, timeout=PATIENCE)) as connection:
            connection.request("POST", self.path, urlencode(fields), {**BROWSER, **headers})
            response = connection.getresponse()
            return Page(response.status, response.read().decode())

    def click(self, card, server=None, **headers):
        return self.post({**self.form, "card": card}, server, headers)

    def poll(self, server=None, **headers):
        page = self.post(re.findall(r'name="(\w+)" value="(.*?)"', self.waiting_page.text), server, headers)
        if WAITING[1] in page.text:
            self.waiting_page = page
        return page

    def cards_tried(self):
        return self.calls.read_text().split()

    @contextmanager
    def at_the_bank(self, card, server=None):
        """Clicks once. The bank responds at the end of the block."""
        self.gate.unlink(missing_ok=True)
        before = self.cards_tried()
        with ThreadPoolExecutor() as threads:
            click = threads.submit(self.click, card, server)
            try:
                until(lambda: self.cards_tried() != before or click.done(), "the call to the bank")
                assert not click.done(), click.result()
                yield
            finally:
                self.gate.touch()
            click.result()


class WaitingPage:
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(tempfile.mkdtemp())
        cls.addClassCleanup(shutil.rmtree, cls.folder)
        cls.url = cls.database()
        cls.server = cls.serve()
        cls.other = cls.serve()

    @classmethod
    def database(cls):
        return make_url(f"sqlite:///{cls.folder}/shop.db")

    @classmethod
    def serve(cls, **settings):
        command = ["-m", "gunicorn", "--bind", "127.0.0.1:0", "--threads", "4", f"slow_bank_site:{cls.site}()"]
        database = cls.url.render_as_string(hide_password=False)
        server = wsgi_servers.Server(command, SHOP_FOLDER=str(cls.folder), SHOP_DATABASE=database, **settings)
        cls.addClassCleanup(server.close)
        # This request waits for the migration, which must not overlap with that of the next server.
        with closing(http.client.HTTPConnection(server.address, timeout=PATIENCE)) as connection:
            connection.request("GET", "/")
            connection.getresponse().read()
        return server

    def assert_page(self, page, expected):
        status, text = expected
        self.assertIn(text, page.text)
        self.assertEqual(page.status, status)
        self.assertEqual("haven’t been charged" in page.text, expected in (NOT_CHARGED, CARRIED_OUT))

    def double_click(self, view, card, first_server=None, second_server=None):
        """Returns a customer who has the waiting page, after the bank has responded."""
        customer = Customer(self, view)
        with customer.at_the_bank(card, first_server):
            customer.waiting_page = customer.click(card, second_server)
            self.assert_page(customer.waiting_page, WAITING)
            self.assert_page(customer.poll(), WAITING)
        return customer

    def test_a_payment_ends_with_its_receipt(self):
        for view in "plain", *REPEATABLE_VIEWS:
            with self.subTest(view):
                customer = self.double_click(view, "good")
                self.assert_page(customer.poll(), RECEIPT)
                self.assertEqual(customer.cards_tried(), ["good"])

    def test_a_guests_poll_receives_the_receipt_of_its_own_payload_only(self):
        guest = {"Cookie": "lang=de"}
        with mock.patch.dict(BROWSER, guest):
            self.assert_page(self.double_click("key", "good").poll(), RECEIPT)
            customer = self.double_click("key", "declined")
            self.assert_page(customer.click("good"), RECEIPT)
            self.assertNotIn(RECEIPT[1], customer.poll().text)

    def test_a_form_at_a_busy_lock_is_not_promised_to_be_processed(self):
        customer = Customer(self, "lock")
        with customer.at_the_bank("good"):
            with_key = customer.post({"idempotency_key": uuid.uuid4()}, self.server, {})
            without_key = customer.post({}, self.server, {})
            second_click = customer.click("good")
        self.assert_page(with_key, LOCK_IS_BUSY)
        self.assertNotIn(WAITING[1], with_key.text)
        self.assert_page(without_key, (409, "If you sent it once, it was not processed"))
        promises = ["have received your form" in page.text for page in (with_key, without_key, second_click)]
        self.assertEqual(promises, [False, False, True])

    def test_a_decline_is_reported_and_another_card_is_accepted(self):
        for view in "plain", *REPEATABLE_VIEWS:
            for server in self.server, self.other:
                with self.subTest(view, is_other=server is self.other):
                    customer = self.double_click(view, "declined")
                    self.assert_page(customer.poll(), NOT_ACCEPTED)
                    self.assert_page(customer.poll(), NOT_ACCEPTED)
                    self.assert_page(customer.click("good", server), RECEIPT)
                    self.assert_page(customer.poll(), CARRIED_OUT if view == "key" else MAY_BE_CHARGED)
                    self.assertEqual(customer.cards_tried(), ["declined", "good"])

    def test_one_of_many_clicks_after_a_decline_reaches_the_bank(self):
        for view in "lock", "key":
            customer = self.double_click(view, "declined")
            with ThreadPoolExecutor(6) as threads:
                pages = list(threads.map(customer.click, ["good"] * 6, [self.server, self.other] * 3))
            self.assertIn(RECEIPT, pages)
            self.assertEqual(customer.cards_tried(), ["declined", "good"])

    def test_a_run_that_may_have_charged_ends_with_a_warning(self):
        for view in REPEATABLE_VIEWS:
            for card in "times-out", "key-in-use", "not-stored", "unreachable":
                with self.subTest(view, card=card):
                    self.assert_page(self.double_click(view, card).poll(), MAY_BE_CHARGED)
        self.assert_page(self.double_click("plain", "not-stored").poll(), MAY_BE_CHARGED)
        self.assert_page(self.double_click("plain", "times-out").poll(), (409, MAY_BE_CHARGED[1]))

    def test_a_released_key_is_not_always_a_rejection(self):
        for card in "forwarded", "needs-login", "unknown":
            with self.subTest(card):
                self.assert_page(self.double_click("lock", card).poll(), MAY_BE_CHARGED)

    def test_an_error_message_is_a_rejection(self):
        self.assert_page(self.double_click("repeatable", "error-message").poll(), (422, NOT_ACCEPTED[1]))

    def test_only_a_decline_changes_the_provider_key_on_either_worker(self):
        customer = self.double_click("lock", "declined")
        for card, server in ("times-out", self.other), ("declined", self.server), ("good", self.other):
            customer.poll()
            customer.click(card, server)
        keys = customer.calls.with_suffix(".keys").read_text().split()
        self.assertEqual([keys.index(key) for key in keys], [0, 1, 1, 3])

    def test_an_operator_does_not_restore_a_decline(self):
        engine = create_engine(self.url, poolclass=NullPool)
        for server, happened in (self.server, False), (self.other, True):
            customer = self.double_click("blocking-lock", "declined")
            lock = f"order {customer.form['order']}"
            with engine.begin() as connection:
                self.assertNotIn(lock, [outcome.key for outcome in unknown_outcomes(connection)])
                self.assertFalse(decide(connection, lock, happened=happened))
            self.assert_page(customer.poll(), NOT_ACCEPTED)
            customer.form["idempotency_key"] = str(uuid.uuid4())
            customer.click("times-out", server)
            self.assert_page(customer.poll(), MAY_BE_CHARGED)
            with engine.begin() as connection:
                self.assertTrue(decide(connection, lock, happened=happened))
            self.assert_page(customer.poll(), MAY_BE_CHARGED)

    def test_a_decline_is_not_reported_after_a_crash(self):
        for server in self.server, self.other:
            customer = self.double_click("key", "declined")
            self.assertRaises(ConnectionError, customer.click, "crashes", server)
            until(lambda poll=customer.poll: WAITING[1] not in poll().text, "the end of the lease")
            self.assert_page(customer.poll(), MAY_BE_CHARGED)
            self.assert_page(customer.click("good", server), RECEIPT)

    def test_the_script_of_the_page_is_unchanged(self):
        """A Content Security Policy may allow that script by its hash."""
        script = '<script>setTimeout(() => document.getElementById("wait").submit(), 2000)</script>'
        self.assertIn(script, self.double_click("plain", "good").waiting_page.text)

    def test_a_failure_without_an_effect_is_reported(self):
        self.assert_page(self.double_click("plain", "unreachable").poll(), NOT_CHARGED)
        self.assert_page(self.double_click("only-database", "times-out").poll(), NOT_CHARGED)

    def test_a_key_from_a_field_ends_with_a_warning(self):
        for view in "field-key", "default-key":
            with self.subTest(view):
                customer = Customer(self, view)
                with customer.at_the_bank("good"):
                    customer.waiting_page = customer.click("good")
                    self.assert_page(customer.poll(), MAY_BE_CHARGED)
                # The receipt of the order that a poll's key would name must not be shown either.
                customer.form["order"] = "default"
                self.assert_page(customer.click("good"), RECEIPT)
                self.assert_page(customer.poll(), MAY_BE_CHARGED)

    def test_a_poll_without_a_key_does_not_bypass_the_lock(self):
        customer = Customer(self, "field-lock")
        customer.gate.touch()
        customer.form = {"onceflight_waits": ""}
        self.assertGreaterEqual(customer.click("good").status, 400)
        self.assertEqual(customer.cards_tried(), [])

    def test_a_decline_is_not_reported_after_a_later_run(self):
        for view in REPEATABLE_VIEWS:
            for server in self.server, self.other:
                with self.subTest(view, is_other=server is self.other):
                    customer = self.double_click(view, "declined")
                    customer.click("times-out", server)
                    self.assert_page(customer.poll(), MAY_BE_CHARGED)
                    customer.click("declined")
                    self.assert_page(customer.poll(), MAY_BE_CHARGED)
                    self.assertEqual(customer.cards_tried(), ["declined", "times-out", "declined"])

    def test_a_decline_is_not_reported_once_another_form_has_taken_the_lock(self):
        for server in self.server, self.other:
            customer = self.double_click("field-lock", "declined")
            customer.form["idempotency_key"] = str(uuid.uuid4())
            with customer.at_the_bank("times-out", server):
                self.assert_page(customer.poll(), MAY_BE_CHARGED)
            self.assert_page(customer.poll(), MAY_BE_CHARGED)

    def test_a_decline_is_not_reported_after_a_run_with_other_credentials(self):
        for server in self.server, self.other:
            customer = self.double_click("repeatable", "declined")
            customer.click("times-out", server, Authorization="Bearer renewed")
            self.assert_page(customer.poll(), MAY_BE_CHARGED)

    def test_either_click_may_reach_the_other_worker(self):
        for view in "lock", "key":
            for servers in (self.other, self.server), (self.server, self.other):
                self.assert_page(self.double_click(view, "good", *servers).poll(), RECEIPT)
                self.assert_page(self.double_click(view, "declined", *servers).poll(), NOT_ACCEPTED)

    def test_a_poll_may_reach_the_other_worker(self):
        for view in "lock", "key":
            for card, expected in ("good", RECEIPT), ("declined", NOT_ACCEPTED):
                customer = self.double_click(view, card)
                self.assert_page(customer.poll(self.other), expected)
                self.assertEqual(customer.cards_tried(), [card])

    def test_only_its_customer_learns_of_a_decline(self):
        for view in "lock", "key":
            customer = self.double_click(view, "declined")
            self.assert_page(customer.poll(Cookie="login=bob"), MAY_BE_CHARGED)
            self.assert_page(customer.poll(Authorization="Bearer bob"), MAY_BE_CHARGED)
            self.assertEqual(customer.poll(Revoked="yes").status, 302)
            self.assert_page(customer.poll(), NOT_ACCEPTED)

    def test_a_decline_expires(self):
        customer = self.double_click("key", "declined", self.serve(SHOP_KEEP_FOR="0.2"))
        until(lambda: MAY_BE_CHARGED[1] in customer.poll().text, "the expiry")

    def test_neither_the_form_nor_the_page_of_a_decline_is_kept(self):
        customer = self.double_click("lock", "declined")
        with create_engine(self.url, poolclass=NullPool).connect() as connection:
            rows = connection.exec_driver_sql("SELECT r.key, fingerprint, checkpoint, body FROM onceflight_records r")
            stored = repr([tuple(row) for row in rows])
        self.assertIn('"status": 402', stored)
        for secret in customer.form["holder"], "own page":
            self.assertNotIn(secret, stored + customer.waiting_page.text)


class Flask(WaitingPage, unittest.TestCase):
    site = "flask_site"

    def test_a_page_function_need_not_know_of_declines(self):
        page = self.double_click("lock", "declined").poll(self.serve(SHOP_TRANSLATES="yes"))
        self.assert_page(page, (500, "Ergebnis unbekannt"))

    @pytest.mark.nightly
    def test_a_page_function_receives_a_busy_lock_as_in_progress(self):
        server = self.serve(SHOP_TRANSLATES="yes")
        customer = Customer(self, "lock")
        with customer.at_the_bank("good"):
            page = customer.post({"idempotency_key": uuid.uuid4()}, server, {})
        self.assert_page(page, LOCK_IS_BUSY)
        self.assertIn("Bitte warten", page.text)


class Django(WaitingPage, unittest.TestCase):
    site = "django_site"


@databases.needs_postgres
class FlaskOnPostgres(Flask):
    database = classmethod(databases.postgres)


@databases.needs_postgres
class DjangoOnPostgres(Django):
    database = classmethod(databases.postgres)


@databases.needs_mysql
class FlaskOnMysql(Flask):
    database = classmethod(databases.mysql)


@databases.needs_mysql
class DjangoOnMysql(Django):
    database = classmethod(databases.mysql)
