"""A mock payment provider with Stripe's rules for idempotency keys. It records its charges in a file.

The card number chooses the result, so a repeated call repeats a decline or a failure, too.
"""

import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple, Optional

CHARGES = Path(os.environ.get("SHOP_CHARGES", "charges.txt"))
KEYS = CHARGES.with_suffix(".keys")

# The first digit of a card number chooses one of these results. Any other card is charged.
DECLINES = "0"
TIMES_OUT = "8"
FAILS = "9"


class Charge(NamedTuple):
    receipt: str
    amount: int


class Declined(Exception):
    pass


class Failed(Exception):
    """The provider has responded with 500, and repeats that response for this key.

    An SDK may raise one class for this, for a key in use and for a gateway's timeout. Check the status, because only
    the provider's own 500 means that the call has ended. examples/checkout/stripe_bank.py shows this.
    """


class KeyReused(Exception):
    """A finished call has used this key with other parameters."""


class KeyInUse(Exception):
    """A call with this key is still running."""


def find(reference: str) -> Optional[Charge]:
    """Returns the successful charge for an order, if there is one."""
    for line in CHARGES.read_text().splitlines() if CHARGES.exists() else ():
        charged_reference, amount, receipt = line.rsplit(" ", 2)
        if charged_reference == reference:
            return Charge(receipt, int(amount))
    return None


@contextmanager
def locked(idempotency_key: str) -> Iterator[None]:
    """Rejects concurrent calls with one key. SQLite's locks work on every system, and end if the process is killed."""
    with closing(sqlite3.connect(KEYS / f"{idempotency_key}.lock", timeout=0)) as lock:
        try:
            lock.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            raise KeyInUse from None
        yield


def charge(reference: str, amount: int, card: str, *, idempotency_key: str) -> Charge:
    """Charges the card, unless this key has been used before."""
    KEYS.mkdir(exist_ok=True)
    parameters, receipt = f"{reference} {amount} {card}", f"R-{idempotency_key[:8]}"
    with locked(idempotency_key), (KEYS / idempotency_key).open("a+") as first_call:
        first_call.seek(0)
        first_parameters = first_call.read()
        if not first_parameters:
            print(parameters, end="", file=first_call, flush=True)
        elif first_parameters != parameters:
            raise KeyReused
        if not card.startswith((DECLINES, FAILS)):
            with CHARGES.open("a+") as charges:
                charges.seek(0)
                if receipt not in charges.read():
                    charges.write(f"{reference} {amount} {receipt}\n")
        time.sleep(float(os.environ.get("SHOP_BANK_SECONDS", "3")))
        if card.startswith(DECLINES):
            raise Declined("Your bank has declined this card.")
        if card.startswith(FAILS):
            raise Failed
        if card.startswith(TIMES_OUT) and not first_parameters:
            raise TimeoutError("The bank has charged the card, but its response was lost.")
    return Charge(receipt, amount)
