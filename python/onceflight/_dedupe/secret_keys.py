"""Keeps secret arguments, such as Pydantic's ``SecretStr``, out of a store.

A key that contains one is stored as its scope and its digest. Earlier releases stored the key itself, so a call uses
such a record for as long as it exists, unless there is one under the digest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from .._table.to_thread import to_thread
from .._values.names import DEFAULT_KEY, is_default_key
from .._values.secrets import concealed, has_secret

if TYPE_CHECKING:
    from ..table import Table

MAX_CHECKED = 10_000


class SecretKeys:
    """The keys with secrets of one function, whose table has a store. All its keys start with ``prefix``."""

    def __init__(self, table: Table, prefix: bytes) -> None:
        self._table = table
        self._prefix = prefix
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
        # The digest is looked up first, so that a hit does not send the secret to the store.
        if not self._is_in_use(stored) and self._is_in_use(key):
            return key
        if len(self._checked) >= MAX_CHECKED:
            self._checked.clear()
        self._checked.add(stored)
        return stored

    async def locate_async(self, key: bytes) -> bytes:
        stored = self.stored_key(key)
        return stored if stored in self._checked else cast(bytes, await to_thread(self.locate, key))

    def locations(self, keys: list[bytes]) -> list[bytes]:
        """Returns all keys under which the store may have the records of these keys, with or without secrets."""
        found = []
        for key in keys:
            stored = self.stored_key(key) if has_secret(key) else key
            found.append(stored)
            if stored != key and stored not in self._checked:
                found.append(key)
        return found

    def _is_in_use(self, key: bytes) -> bool:
        record = self._table.look_up(key)
        return record is not None and record.state != "cancelled"
