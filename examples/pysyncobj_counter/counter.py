"""The state machine: a counter, and the sessions of its clients."""

from __future__ import annotations

from pysyncobj import SyncObjConsumer, replicated

from onceflight import OnceflightError, Sessions


class Counter(SyncObjConsumer):
    """A replicated method must return its errors. If it raises one, PySyncObj never gets past that entry."""

    def __init__(self) -> None:
        super().__init__()
        # PySyncObj pickles these attributes for its snapshots.
        self.value = 0
        self.sessions = Sessions()
        # Every replica starts with this table, so the upgrade needs no log entry.
        self.sessions.upgrade()

    @replicated
    def register(self, client: str, nonce: bytes, now_ms: int) -> int | OnceflightError:
        """Returns the client's incarnation."""
        try:
            return self.sessions.register(client, nonce, now_ms=now_ms)
        except OnceflightError as error:
            return error

    @replicated
    def increment(self, client: str, incarnation: int, seq: int, now_ms: int) -> int | OnceflightError:
        """Returns the counter's new value. A retry gets the value that the first attempt got."""
        try:
            response = self.sessions.apply(client, incarnation, seq, self._add_one, now_ms=now_ms, ack=seq)
        except OnceflightError as error:
            return error
        return int(response.data)

    def _add_one(self) -> bytes:
        self.value += 1
        return str(self.value).encode()
