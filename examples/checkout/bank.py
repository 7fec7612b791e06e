"""A mock payment provider for docs/payments/guide.md, which keeps its state in the current directory.

It has Stripe's rules for keys: it repeats its first response, even a decline or a 500, and rejects a known key with
other parameters. The card number chooses its behaviour.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, Protocol

DECLINED_CARD = "0000"
FAILING_CARD = "5000"
SLOW_CARD = "1111"  # The bank charges this card, and responds once the file `respond` exists.
CRASHING_CARD = "9999"  # The worker crashes at the worst moment, right after the charge.


class Order(Protocol):
    id: int
    amount: int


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


def log(*words: str) -> None:
    with open("bank.log", "a") as file:
        print(*words, file=file)


def charges(order: Order) -> Iterator[Charge]:
    for file in sorted(Path().glob(f"charge_{order.id}_*")):
        _, _, receipt, amount = file.name.split("_")
        if not Path(f"refund_{receipt}").exists():
            log(receipt, "found")
            yield Charge(receipt, int(amount))


def find(order: Order) -> Charge | None:
    return next(charges(order), None)


def refund(charge: Charge) -> None:
    Path(f"refund_{charge.receipt}").touch()
    log(charge.receipt, "refunded")


def charge(order: Order, card: str, idempotency_key: str) -> Charge:
    parameters = f"{order.id} {order.amount} {card}"
    receipt = f"R-{idempotency_key[:8]}"
    key_file = Path(f"key_{idempotency_key}")
    with key_file.open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise KeyInUse from error
        if key_file.read_text() not in ("", parameters) or Path(f"refund_{receipt}").exists():
            raise KeyReused
        key_file.write_text(parameters)
        if card == DECLINED_CARD:
            log(idempotency_key, "declined")
            raise Declined
        if card == FAILING_CARD:
            raise Failed
        charge_file = Path(f"charge_{order.id}_{receipt}_{order.amount}")
        if not charge_file.exists():
            charge_file.touch()
            log(idempotency_key, "charged")
        while card == SLOW_CARD and not Path("respond").exists():
            time.sleep(0.1)
        if card == CRASHING_CARD:
            os._exit(1)
    return Charge(receipt, order.amount)
