"""The native entries that stand for the Python objects of an in-memory table.

Such an entry has the status ``RUN``, and its data identifies the object: the 8 bytes of the lead that computed it, or
9 bytes for an inserted object, whose ID is negative so that it never equals a lead's.
"""

from __future__ import annotations

import itertools
import sys
from ctypes import byref

from .._native import REPLAYED, Core, Request, ResponseHandle, check, quick

RUN = -(2**31)
NUMBER = 8
ENTRY_SIZE = 120
"""The bytes that the library counts for such an entry, besides its key and its fingerprint."""

_insert_ids = itertools.count(-1, -1)


def next_insert_id() -> int:
    return next(_insert_ids)


def object_id(status: int, data: bytes) -> int:
    """Returns 0 for a response that a caller of ``begin`` has completed with its own bytes."""
    if status != RUN or len(data) not in (NUMBER, NUMBER + 1):
        return 0
    return int.from_bytes(data, sys.byteorder, signed=len(data) > NUMBER)


class NativeCache:
    """``Objects`` calls these methods under its lock."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.hits = 0
        """The lookups that the library has counted as replays, although no caller got a result from them."""

    def insert(self, key: bytes, number: int, request: Request | None) -> None:
        """Inserts an entry with the options of ``request``, or with the table's."""
        data = number.to_bytes(NUMBER + 1, sys.byteorder, signed=True)
        if request is None:
            check(quick.insert(self._core.pointer, key, len(key), RUN, data, len(data)))
        else:
            check(quick.replace(self._core.pointer, byref(request), 0, RUN, data, len(data)))

    def has(self, key: bytes, number: int) -> bool:
        """Returns whether the key's entry stands for this object."""
        with ResponseHandle() as response:
            return self._find(key, number, response)

    def remove(self, key: bytes, number: int) -> None:
        """Removes the key's entry if it stands for this object. A running flight is not affected."""
        with ResponseHandle() as response:
            if self._find(key, number, response):
                quick.forget_response(self._core.pointer, key, len(key), response._pointer)

    def _find(self, key: bytes, number: int, response: ResponseHandle) -> bool:
        if quick.get(self._core.pointer, key, len(key), response._adopt()) != REPLAYED:
            return False
        self.hits += 1
        return object_id(*response.read()) == number
