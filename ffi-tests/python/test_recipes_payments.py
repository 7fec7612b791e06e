"""Tries to make the guides' payment programs charge twice, or report a payment that did not happen."""

import json
import sqlite3
import time
from contextlib import closing
from unittest import mock

import httpx
import pytest
from recipe_programs import (
    BURST,
    PYTHON_GATE,
    PYTHON_LEASE,
    SHORT_LEASE,
    RecipeTest,
    finish_together,
    outlast_the_lease,
    python_command,
)
from recipe_text import block_of, edited, example

from support import PATIENCE

CALLING = "calling the bank"
PAID = [CALLING, "paid"]
DECLINED = "the card was declined"


class PaymentCases:
    """The tests of docs/stores/at-most-once.md for every language.

    A subclass has the `program`, a `command` that runs it, and the lines that it prints if `replayed` or `blocked`.
    """

    def pay(self, order="order-7", bank="accepts", program=None, **options):
        return self.spawn([*self.command(program or self.program()), order, bank], **options)

    def test_a_refund_of_a_paid_order_reaches_the_bank_once(self):
        refund = edited(self.program(), {"charge": "refund"})
        for expected in (PAID, [self.replayed]):
            self.assertEqual(self.pay().finish(), expected)
            self.assertEqual(self.pay(program=refund).finish(), expected)

    @pytest.mark.nightly
    def test_a_broken_connection_after_a_decline_blocks_the_order(self):
        for bank in ("declines", "disconnects"):
            self.assertIn(CALLING, self.pay(bank=bank).finish())
        self.assertEqual(self.pay().finish(), [self.blocked])

    @pytest.mark.nightly
    def test_a_second_click_waits_for_a_slow_bank(self):
        slow = self.pay(lease=SHORT_LEASE).wait_for(CALLING)
        duplicate = self.pay()
        outlast_the_lease()
        self.assertEqual(duplicate.lines, [])
        self.assertEqual(finish_together([slow, duplicate]), [PAID, [self.replayed]])

    @pytest.mark.nightly
    def test_a_crash_blocks_only_its_own_order(self):
        self.pay(lease=SHORT_LEASE).wait_for(CALLING).kill()
        retry = self.pay().finish()
        self.assertIn(self.blocked, retry)
        self.assertNotIn(CALLING, retry)
        self.assertEqual(self.pay("order-8").finish(), PAID)

    @pytest.mark.nightly
    def test_an_outage_after_the_charge_does_not_repeat_it(self):
        leader = self.pay(lease=SHORT_LEASE).wait_for(CALLING)
        with closing(sqlite3.connect(self.folder / "payments.db", timeout=PATIENCE)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            leader.finish()
        retry = self.pay().finish()
        self.assertIn(self.blocked, retry)
        self.assertNotIn(CALLING, retry)

    @pytest.mark.nightly
    def test_a_burst_of_orders_is_paid_at_the_same_time(self):
        workers = [self.pay(f"order-{number}").wait_for(CALLING) for number in range(BURST)]
        self.assertEqual(finish_together(workers), [PAID] * BURST)


class PaymentsInPython(PaymentCases, RecipeTest):
    command = staticmethod(python_command)
    replayed = "paid"
    blocked = "blocked: an earlier attempt may have charged the card"

    def program(self):
        replacements = {'payments.db"': f'payments.db", {PYTHON_LEASE}', f'{CALLING}")': f'{CALLING}"); {PYTHON_GATE}'}
        return edited(block_of("stores/at-most-once.md", "python"), replacements)

    def test_a_double_click_with_a_declined_card_reports_the_decline_twice(self):
        program = edited(self.program(), {"try:": 'print("clicked")\ntry:'})
        # No event reports that a process has begun to wait, so the test repeats a click that came too late.
        for delay in (0.1, 1, 5, 25):
            leader = self.pay(bank="declines").wait_for(CALLING)
            follower = self.pay(bank="declines", program=program).wait_for("clicked")
            time.sleep(delay)
            finish_together([leader, follower])
            if CALLING not in follower.lines:
                break
        self.assertNotIn(CALLING, follower.lines)
        for click in (leader, follower):
            self.assertIn(DECLINED, click.lines[-1])
            self.assertEqual(click.process.returncode, 0, click.lines)
        self.assertEqual(self.pay().finish(), PAID)

    @pytest.mark.nightly
    def test_a_receipt_that_cannot_be_stored_does_not_repeat_the_charge(self):
        leader = self.pay(program=edited(self.program(), {'return "paid"': "return object()"}))
        self.assertEqual((leader.finish().count(CALLING), leader.process.returncode), (1, 0))
        retry = self.pay().finish()
        self.assertNotIn(CALLING, retry)
        self.assertIn("NotKept", retry[-1])


class BlockedPayments(RecipeTest):
    def test_a_refused_connection_after_the_charge_blocks_the_order(self):
        shop = {"__name__": __name__}
        replacements = {"Flask(__name__)": f"Flask(__name__, instance_path={str(self.folder)!r})"}
        exec(edited(example("checkout/blocked.py"), replacements), shop)
        # The provider's SDK has lost the response to the charge, and cannot connect for its own retry.
        shop["charge"] = mock.Mock(side_effect=ConnectionRefusedError)
        client = shop["app"].test_client()
        statuses = [client.post("/orders/7/pay", data={"card": "4242"}, buffered=True).status_code for _ in range(2)]
        self.assertEqual((shop["charge"].call_count, statuses), (1, [500, 409]))


class ClientRetries(RecipeTest):
    def test_the_key_changes_only_after_a_decline(self):
        recipe = {"print": mock.Mock()}
        exec(block_of("http/clients.md", "python", "def pay(client, order, card)"), recipe)
        cards_by_key = {}
        responses = [httpx.Response(402, text="declined"), httpx.Response(504, text="unknown")]

        def bank(request):
            card = json.loads(request.content)["card"]
            if cards_by_key.setdefault(request.headers["Idempotency-Key"], card) != card:
                return httpx.Response(400, text="the key was used with another card")
            return responses.pop(0) if responses else httpx.Response(201, text="paid")

        order = {"id": 8, "declines": 0}
        # A client without retries passes the 504 on to `pay`, as onceflight's client does after its last retry.
        with httpx.Client(transport=httpx.MockTransport(bank)) as client:
            results = [recipe["pay"](client, order, card) for card in ("expired", "valid", "valid", "valid")]
        self.assertEqual(results, ["declined", "unknown", "paid", "paid"])
        self.assertEqual(list(cards_by_key.values()), ["expired", "valid"])
