"""Finds the cached results of one decorated function without reading the keys of all others.

A scope is indexed only from its first ``cache_clear`` on, which still reads all keys. The results of a program that
never calls it therefore cost no more time or memory. All methods require the lock of ``Objects``.
"""

from __future__ import annotations

from collections.abc import Iterable

from .._values.names import READABLE_PREFIX_LEN

MAX_SCOPES = 1024
"""The number is limited, because a program may decorate and clear a new function for each request."""


class ScopeIndex:
    def __init__(self) -> None:
        self._keys: dict[bytes, set[bytes]] = {}

    def candidates(self, prefix: bytes, cached: Iterable[bytes]) -> list[bytes]:
        """Returns at least those of the cached keys that start with a function's prefix, or did so before they were
        shortened.
        """
        scope = _scope_of(prefix)
        if scope not in self._keys:
            self._index(scope, cached)
        return list(self._keys[scope])

    def add(self, key: bytes) -> None:
        if (keys := self._keys.get(_scope_of(key))) is not None:
            keys.add(key)

    def remove(self, key: bytes) -> None:
        if (keys := self._keys.get(_scope_of(key))) is not None:
            keys.discard(key)

    def _index(self, scope: bytes, cached: Iterable[bytes]) -> None:
        if len(self._keys) >= MAX_SCOPES:
            del self._keys[next(iter(self._keys))]
        start = scope if len(scope) == READABLE_PREFIX_LEN else scope + b"\0"
        try:
            # A finalizer may cache a result during the loop, so the set is registered first, and the keys are copied.
            keys = self._keys[scope] = set()
            keys.update([key for key in list(cached) if key.startswith(start)])
        except BaseException:  # After Ctrl-C, an incomplete set would hide results from each later call.
            self._keys.pop(scope, None)
            raise


def _scope_of(key: bytes) -> bytes:
    """Reads only the part of a key that shortening preserves."""
    return key[:READABLE_PREFIX_LEN].partition(b"\0")[0]
