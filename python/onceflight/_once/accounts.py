"""Restricts a stored response to the accounts of its request, where the name of its record doesn't separate them.

A record is named by its user's primary key, which two tenants or two user models may both have. The response is
therefore stored with a digest for each role that its request had. A retry must have the same account in those roles.
"""

from __future__ import annotations

import hmac
from typing import Dict, Optional

TENANT = "tenant"
CALLER = "caller"
"""The role of the user whom the framework had verified when the record was named."""
VIEW = "view"
"""The role of the user for whom the view runs. A decorator may have selected another user than the caller."""


class Accounts:
    """The accounts of one request. A role is missing until it is known, and is empty if nobody has it."""

    def __init__(self, secret: Optional[bytes]) -> None:
        self.by_role: Dict[str, str] = {}
        self._secret = secret or b""

    def encode(self) -> str:
        """Returns the text to store, which is a list of ``role:digest``, separated by spaces."""
        return " ".join(f"{role}:{self._digest(role)}" for role, account in self.by_role.items() if account)

    def matches(self, stored: str) -> bool:
        """Returns whether this request has the stored account in each role that is known so far."""
        entries = (entry.partition(":") for entry in stored.split())
        return all(digest == self._digest(role) for role, _, digest in entries if role in self.by_role)

    def _digest(self, role: str) -> str:
        return hmac.new(self._secret, self.by_role[role].encode(errors="replace"), "sha256").hexdigest()[:32]
