"""The keys of a function whose wrapper may supply its own values for omitted arguments.

The default key applies the defaults of the inner function, so ``price("tea")`` and ``price("tea", currency="EUR")``
would share a result although the wrapper may pass "USD" for the first. A call that spells out defaults therefore
appends ``FF``, ``explicit:`` and their names to its key. All other calls keep the plain key.

``forget`` has to reach every spelling of a call. In memory, the table knows all suffixes that have been used. Over a
store, other processes use unknown ones, so these keys also end in the call's *generation*: a random text that has its
own record. Forgetting that record makes the results of all spellings unreachable. If it expires or is lost, they are
merely computed again.
"""

from __future__ import annotations

import hashlib
import math
import secrets
from typing import TYPE_CHECKING, Any

from .. import typed_json
from .._native import FOREVER, to_ms
from .._table.base import STORE_TTL_MS
from ..errors import Stale, Unrecorded

if TYPE_CHECKING:
    from ..table import Table
    from .arguments import ArgumentKey

EXPLICIT = b"\xffexplicit:"
GENERATION = b"\xffgeneration:"
GENERATION_LEN = 8


class Spellings:
    """``options`` are the function's options for ``run``."""

    def __init__(self, table: Table, prefix: bytes, arguments: ArgumentKey, options: dict[str, Any]) -> None:
        self._table = table
        self._prefix = prefix
        self._arguments = arguments
        self.first_optional = arguments.optional[0][1]
        """The position of the first parameter that has a default."""
        self._timeout = options["timeout"]
        self._has_generations = table._durable and table._keeps(options["ttl"])
        # A generation outlasts short TTLs, because its end lets a caller start work that is already running.
        ttl_ms = 0 if callable(options["ttl"]) else to_ms(options["ttl"], table._default_ttl_ms())
        self._generation_ttl = math.inf if ttl_ms == FOREVER else max(ttl_ms, STORE_TTL_MS) / 1000

    def name(self, plain: bytes, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Appends the call's spelling to its plain key."""
        explicit = self._arguments.explicit_defaults(plain, args, kwargs)
        if not explicit:
            return plain
        suffix = EXPLICIT + ",".join(explicit).encode()
        self._table._spellings.add(suffix)
        return plain + suffix

    def needs_generation(self, name: bytes) -> bool:
        return self._has_generations and EXPLICIT in name

    def with_generation(self, name: bytes, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Reads the call's generation from the store, or starts a new one, and appends it to the key."""
        try:
            generation = self._table.run(
                self._generation_key(self._plain_name(args, kwargs)),
                lambda: secrets.token_hex(GENERATION_LEN),
                ttl=self._generation_ttl,
                timeout=self._timeout,
                serializer=typed_json,
                stale_for=0,
                renew_before=0,
            )
        except (Stale, Unrecorded) as error:  # The caller would take the error's value for its own result.
            generation = error.value
        return name + GENERATION + generation.encode()

    def related_names(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[bytes]:
        """Returns the keys whose removal invalidates every spelling of the call."""
        plain = self._plain_name(args, kwargs)
        if self._has_generations:
            return [plain, self._generation_key(plain)]
        return [plain, *(plain + suffix for suffix in self._table._spellings.copy())]

    def _plain_name(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        return self._prefix + self._arguments.encode(args, kwargs)

    def _generation_key(self, plain: bytes) -> bytes:
        """The key is hashed, because this record may outlast the result, and the arguments may be secrets."""
        return self._prefix + GENERATION + hashlib.sha256(plain).hexdigest().encode()
