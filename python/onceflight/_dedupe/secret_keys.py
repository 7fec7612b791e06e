"""Keeps secret arguments, such as Pydantic's ``SecretStr``, out of a store.

A key that contains one is stored as its scope and its digest. Earlier releases stored the key itself, so a call uses
such a record for as long as it exists, unless there is one under the digest.

The library's lookup takes no timeout, so a caller with a short one waits for it on another thread.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from typing import cast

from .._common.checks import Duration
from .._common.green_threads import Condition, new_thread
from .._native import FOREVER, to_ms
from .._table.to_thread import to_thread
from .._values.names import DEFAULT_KEY, is_default_key
from .._values.secrets import concealed, has_secret
from ..errors import StoreFailed
from ..table import STORE_MS, Table

MAX_CHECKED = 10_000
GRACE_MS = 2000
"""The time by which a slow store may make any call exceed its timeout."""
NO_RESPONSE = "the store did not respond within the call's timeout; try again later, or raise that timeout"


class SecretKeys:
    """The keys with secrets of one function, whose table has a store. All its keys start with ``prefix``."""

    def __init__(self, table: Table, prefix: bytes, timeout: Duration | None) -> None:
        self._table = table
        self._prefix = prefix
        self._timeout = timeout
        self._checked: set[bytes] = set()
        """Digests that need no lookup, because their plain keys have no record that would be used."""

    def stored_key(self, key: bytes) -> bytes:
        """A default key stays recognizable, because its work may be repeated."""
        tag = DEFAULT_KEY if is_default_key(key) else b""
        return self._prefix + tag + concealed(key)

    def locate(self, key: bytes) -> bytes:
        """Returns the key under which the store has the call's record, or will have it."""
        stored = self.stored_key(key)
        if stored in self._checked:
            return stored
        limit = self._time_limit()
        return self._look_up(key) if limit is None else self._look_up_within(key, limit)

    async def locate_async(self, key: bytes) -> bytes:
        stored = self.stored_key(key)
        if stored in self._checked:
            return stored
        located = to_thread(self._look_up, key)
        try:
            await asyncio.wait([located], timeout=self._time_limit())
            if not located.done():
                raise StoreFailed(NO_RESPONSE)
            return cast(bytes, located.result())
        finally:
            located.cancel()

    def locations(self, keys: list[bytes]) -> list[bytes]:
        """Returns all keys under which the store may have the records of these keys, with or without secrets."""
        found = []
        for key in keys:
            stored = self.stored_key(key) if has_secret(key) else key
            found.append(stored)
            if stored != key and stored not in self._checked:
                found.append(key)
        return found

    def _time_limit(self) -> float | None:
        """Returns the seconds for a lookup, or None if ``store_timeout`` limits it, as it does with a timeout of 0."""
        timeout_ms = to_ms(self._timeout, FOREVER)
        limit_ms = timeout_ms + GRACE_MS
        store_ms = self._table._settings["store_timeout_ms"] or STORE_MS
        return limit_ms / 1000 if timeout_ms and limit_ms < store_ms else None

    def _look_up_within(self, key: bytes, limit: float) -> bytes:
        located: Future[bytes] = Future()
        finished = Condition()  # The future's own wait would block the other greenlets.

        def look_up() -> None:
            try:
                located.set_result(self._look_up(key))
            except Exception as error:
                located.set_exception(error)
            with finished:
                finished.notify_all()

        try:
            new_thread(target=look_up, name="onceflight-lookup", daemon=True).start()
        except RuntimeError:  # No thread can start, usually because the interpreter is shutting down.
            look_up()
        with finished:
            finished.wait_for(located.done, limit)
        if not located.done():
            raise StoreFailed(NO_RESPONSE)
        return located.result()

    def _look_up(self, key: bytes) -> bytes:
        stored = self.stored_key(key)
        # The digest is looked up first, so that a hit does not send the secret to the store.
        if not self._is_in_use(stored) and self._is_in_use(key):
            return key
        if len(self._checked) >= MAX_CHECKED:
            self._checked.clear()
        self._checked.add(stored)
        return stored

    def _is_in_use(self, key: bytes) -> bool:
        record = self._table.look_up(key)
        return record is not None and record.state != "cancelled"
