"""The payment provider of docs/payments/guide.md, on Stripe's SDK. Read "With Stripe's SDK" there before you use it.

- An order's ``customer`` is its customer's ID at Stripe. It must be saved with the order, even for a guest.
- ``card`` is the ID of a card's payment method. A card that requires 3-D Secure is declined.
- Exceptions that this module does not translate propagate, and so keep the provider key. That includes the
  ``InvalidRequestError`` for an unknown payment method.
- If the response to a decline was lost, Stripe rejects the key for the next card, so the customer enters that twice.
- By default, the SDK makes three attempts of up to 80 seconds each.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import NamedTuple, Protocol

import stripe

stripe.api_key = os.environ["STRIPE_SECRET_KEY"]


class Order(Protocol):
    id: int
    amount: int
    customer: str


class Charge(NamedTuple):
    receipt: str
    amount: int


class Declined(Exception):
    """The provider has declined the card."""


class Failed(Exception):
    """The provider has responded with its own 500."""


class KeyReused(Exception):
    """A finished call had this key, and its response can't be used."""


class KeyInUse(Exception):
    """A call with this key is still running."""


def charges(order: Order) -> Iterator[Charge]:
    intents = stripe.PaymentIntent.list(customer=order.customer, expand=["data.latest_charge"])
    for intent in intents.auto_paging_iter():
        is_for_order = "order" in intent.metadata and intent.metadata["order"] == str(order.id)
        if is_for_order and intent.status == "succeeded" and not intent.latest_charge.refunded:
            yield Charge(intent.id, intent.amount - intent.latest_charge.amount_refunded)


def find(order: Order) -> Charge | None:
    return next(charges(order), None)


def refund(charge: Charge) -> None:
    stripe.Refund.create(payment_intent=charge.receipt)


def charge(order: Order, card: str, idempotency_key: str) -> Charge:
    try:
        intent = stripe.PaymentIntent.create(
            amount=order.amount,
            currency="eur",
            customer=order.customer,
            metadata={"order": order.id},
            payment_method=card,
            confirm=True,
            error_on_requires_action=True,
            automatic_payment_methods={"enabled": True, "allow_redirects": "never"},
            idempotency_key=idempotency_key,
        )
    except stripe.CardError as error:
        raise Declined(error.user_message) from error
    except stripe.IdempotencyError as error:
        raise KeyReused from error
    except stripe.APIError as error:
        if error.http_status == 409:
            raise KeyInUse from error
        if error.http_status == 500 and error.error is not None and error.error.type == "api_error":
            raise Failed from error
        raise  # A gateway has responded, so the charge may still be running.
    if intent.status != "succeeded":
        raise KeyInUse
    if "Idempotent-Replayed" in intent.last_response.headers:
        raise KeyReused  # The charge may have been refunded since, so the view has to look it up.
    return Charge(intent.id, intent.amount)
