"""Hashes a collection of built-in values at the speed of ``pickle``, which is many times that of encoding its key.

A pickle determines the exact type and the content of each part, so equal digests imply equal keys. The converse need
not hold, and the digest may differ between versions of Python, so it is never stored. Nothing is ever unpickled.
"""

from __future__ import annotations

import pickle
from hashlib import sha256
from types import SimpleNamespace
from typing import NoReturn

PROTOCOL = 4
"""Protocol 5 would write a ``PickleBuffer`` exactly like bytes."""


class _NotBuiltIn(Exception):
    pass


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: object) -> NoReturn:
        """Gets each value that is not exactly None, a bool, an int, a float, a str, bytes, a list, a tuple, a dict, a
        set or a frozenset. The pickle of such a value may omit something that its key includes.
        """
        raise _NotBuiltIn


def digest_of(collection: object) -> bytes | None:
    """Returns None if a part has another type than those that ``pickle`` writes by itself."""
    # Hashing releases the GIL, so it comes last. Another thread could otherwise change the collection halfway.
    chunks: list[bytes] = []
    pickler = _Pickler(SimpleNamespace(write=chunks.append), PROTOCOL)
    pickler.fast = True  # Otherwise the digest would depend on which equal parts are the same object.
    try:
        pickler.dump(collection)
    except _NotBuiltIn:
        return None
    return sha256(b"".join(chunks)).digest()
