"""The lead that ``begin`` returns if neither the call nor a table with the options of a cache has a TTL."""

from __future__ import annotations

from .._native import Bytes
from ..outcome import Lead
from .base import Base


class LeadWithoutTtl(Lead):
    """Only ``complete`` warns, because ``complete_for`` brings a TTL, and the other outcomes are never cached."""

    __slots__ = ("_table",)

    def __init__(self, table: Base) -> None:
        self._table = table

    def complete(self, data: Bytes = b"", status: int = 0) -> int:
        followers = super().complete(data, status)
        self._table._warn_of_missing_ttl()
        return followers
