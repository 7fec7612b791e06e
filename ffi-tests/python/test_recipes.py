"""Tests the manual's programs for a nightly job, a webhook, a message consumer and a payment."""

import contextlib
import io
import os
import re
import runpy
import tempfile
import threading
import unittest
from datetime import datetime, timedelta, timezone
from types import SimpleNamespace
from unittest import mock

from support import PATIENCE, ROOT, Thread, onceflight

REPORT = "making the report\n"


def program_of(page):
    return re.search(r"```python\n(.*?)```", (ROOT / "docs" / "guides" / page).read_text(), re.DOTALL)[1]


class Clock(datetime):
    """A `datetime` whose current time the test sets."""

    instant = datetime(2026, 1, 1, tzinfo=timezone.utc)

    @classmethod
    def now(cls, tz=None):
        return cls.instant.astimezone(tz)


class Events(unittest.TestCase):
    def recipe(self, page):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        names = {"__name__": "recipe", "print": lambda *words: None}
        with mock.patch.dict("sys.modules", flask=mock.Mock()):  # The tests call the handlers directly.
            exec(program_of(page).replace("sqlite:", f"sqlite:{folder.name}/"), names)
        self.addCleanup(names["table"].close)
        return names

    def test_slow_webhooks_hold_two_threads_at_most(self):
        recipe, began, release = self.recipe("webhooks.md"), threading.Semaphore(0), threading.Event()
        self.assertEqual(recipe["receive"]({"id": "evt_42", "type": "quick"}), 200)
        recipe["print"] = lambda *words: began.release() or release.wait(PATIENCE)

        def deliver(number):
            return recipe["receive"]({"id": number, "type": "slow"})

        slow = [Thread(deliver, number) for number in (1, 2)]
        for _ in slow:
            self.assertTrue(began.acquire(timeout=PATIENCE))
        self.assertEqual([deliver(number) for number in (1, 2, 3, "evt_42")], [503, 503, 503, 200])
        release.set()
        self.assertEqual([thread.result() for thread in slow] + [deliver(1), deliver(3)], [200] * 4)

    def test_a_webhook_with_an_unknown_outcome_is_delivered_again(self):
        recipe = self.recipe("webhooks.md")
        recipe["table"], recipe["handle"] = (
            onceflight.Table("memory:", at_most_once=True),
            mock.Mock(side_effect=OSError),
        )
        self.assertRaises(OSError, recipe["receive"], {"id": 1})
        self.assertEqual((recipe["receive"]({"id": 1}), recipe["handle"].call_count), (503, 1))

    def test_a_message_is_acknowledged_only_when_it_is_handled(self):
        recipe = self.recipe("messages.md")
        recipe["time"] = recipe["logging"] = mock.Mock()
        work, acknowledge = mock.Mock(side_effect=[OSError] * 5 + [None]), mock.Mock()
        recipe["print"], message = work, {"id": 1, "type": "order"}
        with self.assertRaises(OSError):
            recipe["consume"](message, acknowledge)
        acknowledge.assert_not_called()
        for _ in range(2):
            recipe["consume"](message, acknowledge)
        self.assertEqual((work.call_count, acknowledge.call_count), (6, 2))


class ExampleBanks(unittest.TestCase):
    def test_each_bank_follows_stripes_rules_for_keys(self):
        for example in "django_shop/shop", "fastapi_orders", "flask_site":
            with self.subTest(example), tempfile.TemporaryDirectory() as folder:
                with mock.patch.dict("os.environ", SHOP_CHARGES=f"{folder}/charges", SHOP_BANK_SECONDS="0"):
                    self.check(SimpleNamespace(**runpy.run_path(str(ROOT / "examples" / example / "bank.py"))))

    def check(self, bank):
        def charge(card, key):
            return bank.charge("order 1", 100, card, idempotency_key=key)

        for card, error in [("0000", bank.Declined), ("9999", bank.Failed)] * 2:
            self.assertRaises(error, charge, card, card)
            self.assertRaises(bank.KeyReused, charge, "4242", card)
        self.assertIsNone(bank.find("order 1"))
        with mock.patch("time.sleep", lambda _: self.assertRaises(bank.KeyInUse, charge, "5555", "good")):
            first = charge("4242", "good")
        self.assertEqual((charge("4242", "good"), bank.find("order 1"), bank.find("order 10")), (first, first, None))
        self.assertEqual(len(bank.CHARGES.read_text().splitlines()), 1)
        self.assertRaises(TimeoutError, bank.charge, "order 2", 100, "8888", idempotency_key="lost")
        self.assertEqual(bank.find("order 2"), bank.charge("order 2", 100, "8888", idempotency_key="lost"))


class StripeBank(unittest.TestCase):
    """Runs the payment guide's module with a stand-in for Stripe's SDK."""

    def setUp(self):
        errors = {name: type(name, (Exception,), {}) for name in ("APIError", "CardError", "IdempotencyError")}
        self.stripe, names = mock.Mock(**errors), {}
        program = re.search(r"# stripe_bank.py\n(.*?)```", (ROOT / "docs" / "pay-once.md").read_text(), re.DOTALL)[1]
        with mock.patch.dict("sys.modules", stripe=self.stripe), mock.patch.dict("os.environ", STRIPE_SECRET_KEY=""):
            exec(program, names)
        self.bank = SimpleNamespace(**names)

    def charge(self, result):
        self.stripe.PaymentIntent.create.side_effect = [result]
        return self.bank.charge(mock.Mock(), "card", "key")

    def test_only_stripes_own_500_ends_an_attempt(self):
        for status, body, expected in (
            (500, SimpleNamespace(type="api_error"), self.bank.Failed),
            (409, SimpleNamespace(type="idempotency_error"), self.bank.KeyInUse),
            (500, None, self.stripe.APIError),
            (504, None, self.stripe.APIError),
        ):
            with self.subTest(status, body=body):
                error = self.stripe.APIError()
                error.http_status, error.error = status, body
                self.assertRaises(expected, self.charge, error)

    def test_a_replayed_success_has_to_be_looked_up(self):
        intent = mock.Mock(id="pi_1", amount=2500, status="succeeded")
        intent.last_response.headers = {}
        self.assertEqual(self.charge(intent), ("pi_1", 2500))
        intent.last_response.headers = {"Idempotent-Replayed": "true"}
        self.assertRaises(self.bank.KeyReused, self.charge, intent)


class NightlyJob(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(folder.name)
        self.recipe = {}
        self.assertEqual(self.output(lambda: exec(program_of("schedulers.md"), self.recipe)), REPORT)
        self.recipe["datetime"] = Clock
        self.zone = self.recipe["ZoneInfo"]("Europe/Berlin")

    def output(self, action):
        with contextlib.redirect_stdout(io.StringIO()) as stdout:
            action()
        return stdout.getvalue()

    def starts(self, change, time):
        """Yields the instants at which cron starts a daily job, on the days around a daylight saving change."""
        for quarter in range(-3 * 96, 3 * 96):
            instant = change + timedelta(minutes=15 * quarter)
            if f"{instant.astimezone(self.zone):%H:%M}" == time:
                yield instant

    def test_job_runs_once_each_night_across_daylight_saving_changes(self):
        for change in (datetime(2026, 3, 29, 1, tzinfo=timezone.utc), datetime(2026, 10, 25, 1, tzinfo=timezone.utc)):
            for time in ("00:00", "00:30", "01:30", "02:30", "23:30"):
                self.recipe["table"] = onceflight.Table("memory:", completed_ttl=24 * 3600)
                reports = []
                for instant in self.starts(change, time):
                    for seconds in (-5, 0, 5):  # The servers' clocks differ slightly.
                        Clock.instant = instant + timedelta(seconds=seconds)
                        if self.output(lambda: self.recipe["start_on"]("a server")):
                            reports.append(instant.astimezone(self.zone).date())
                days = {instant.astimezone(self.zone).date() for instant in self.starts(change, time)}
                self.assertEqual(reports, sorted(days), f"{time}, {change}")
