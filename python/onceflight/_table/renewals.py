"""The calls of ``renew`` in an in-memory table that may still cache their results.

A renewal loses that right if its key is forgotten or inserted, or if a later renewal caches its result first.
"""

from __future__ import annotations

import threading


class Renewals:
    def __init__(self) -> None:
        self.lock = threading.RLock()  # It is reentrant because a finalizer may use the table.
        self._running: dict[bytes, list[object]] = {}  # The oldest renewal of a key comes first.

    def keys(self) -> list[bytes]:
        return list(self._running.copy())

    def of(self, key: bytes) -> tuple[object, ...]:
        return tuple(self._running.get(key, ()))

    def begin(self, key: bytes, renewal: object) -> None:
        with self.lock:
            self._running.setdefault(key, []).append(renewal)

    def supersede(self, key: bytes, renewal: object) -> bool:
        """Revokes the renewals that started before this one. Returns False if this one was revoked itself."""
        with self.lock:
            running = self._running.get(key, [])
            if renewal in running:
                del running[: running.index(renewal)]
            return renewal in running

    def end(self, key: bytes, renewal: object) -> None:
        with self.lock:
            running = self._running.get(key, [])
            if renewal in running:
                running.remove(renewal)
            if not running:
                self._running.pop(key, None)

    def revoke(self, key: bytes) -> None:
        with self.lock:
            self._running.pop(key, None)

    def revoke_all(self) -> None:
        with self.lock:
            self._running.clear()
