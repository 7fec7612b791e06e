"""A mock payment provider that accepts idempotency keys. It records its charges in a file."""

import fcntl
import os
import time
from pathlib import Path

CHARGES = Path(os.environ.get("SHOP_CHARGES", "charges.txt"))


class Declined(Exception):
    pass


def charge(card: str, description: str, *, idempotency_key: str) -> str:
    """Charges the card unless this key has been charged before, and returns the receipt."""
    with CHARGES.open("a+") as charges:
        fcntl.flock(charges, fcntl.LOCK_EX)
        charges.seek(0)
        if idempotency_key not in charges.read():
            if card.startswith("0"):
                raise Declined("Your bank has declined this card.")
            charges.write(f"{description} {idempotency_key}\n")
    time.sleep(float(os.environ.get("SHOP_BANK_SECONDS", "1")))
    return f"R-{idempotency_key[:8]}"
