"""Lets ``cache_clear`` find the results of one decorated function without reading the keys of all others.

A function's first ``cache_clear`` has the library read all keys, and leaves the function without results. Its keys are
recorded only from then on, so a program that never clears a function pays nothing.
"""

from __future__ import annotations

import threading

from .._values.names import READABLE_PREFIX_LEN

MAX_FUNCTIONS = 1024
"""The number is limited, because a program may decorate and clear a new function for each request."""


class ClearedFunctions:
    def __init__(self) -> None:
        self.lock = threading.RLock()  # It is reentrant because a finalizer may use the table.
        self.scopes: dict[bytes, _Scope] = {}
        self._scope_by_handle: dict[int, _Scope] = {}

    def watch(self, prefix: bytes) -> _Scope:
        """Starts to record the keys with this prefix, unless they are recorded already."""
        with self.lock:
            name = _scope_of(prefix)
            if name not in self.scopes and len(self.scopes) >= MAX_FUNCTIONS:
                self.scopes.pop(next(iter(self.scopes)), None)
            return self.scopes.setdefault(name, _Scope())

    def add(self, handle: int, key: bytes) -> None:
        scope = self.scopes.get(_scope_of(key))
        if scope is not None:
            self._scope_by_handle[handle] = scope
            scope.keys[handle] = key

    def remove(self, handle: int) -> None:
        scope = self._scope_by_handle.get(handle)
        if scope is not None:
            scope.keys.pop(handle, None)
            self._scope_by_handle.pop(handle, None)


class _Scope:
    """The functions whose keys start alike. Usually there is only one."""

    def __init__(self) -> None:
        self.keys: dict[int, bytes] = {}
        """The key of each result, by its handle."""
        self.complete_prefix: bytes | None = None
        """The prefix of the function whose results are all in ``keys``."""


def _scope_of(key: bytes) -> bytes:
    """Reads only the part of a key that shortening preserves."""
    return key[:READABLE_PREFIX_LEN].partition(b"\0")[0]
