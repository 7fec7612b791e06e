"""``renew`` and ``forget`` of decorated functions, for threads and tasks alike (see ``_common.loops``).

A cached result stays in place while ``renew`` computes the new one outside any flight. The new result must not be
cached if the key was forgotten or renewed again meanwhile, because it may then rest on outdated data. A *ticket*
detects that: in memory an entry in ``Objects.renewals``, and over a store the lead of an auxiliary key.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Callable

from .._records import write
from .._table.aside import aside
from .._values.callee import finished
from ..errors import Mismatch, OnceflightError, Stale, Timeout
from ..outcome import Lead

if TYPE_CHECKING:
    from ..table import Table

TICKET_PREFIX = b"\xffrenew:"

# A store does not detach a flight that is forgotten, and that work may have read the old data. A renewal that has only
# followed it tries once more: whatever runs then has started later.
STORE_ATTEMPTS = 2


def forget(table: Table, name: bytes) -> None:
    name = table._name(name)
    _revoke_ticket(table, name)
    table._forget(name)


def _revoke_ticket(table: Table, name: bytes) -> None:
    """In memory, ``Objects.forget`` does this."""
    if table._durable and not table._holds:
        table.evict(_ticket_key(name))


def _ticket_key(name: bytes) -> bytes:
    return TICKET_PREFIX + hashlib.sha256(name).hexdigest()[:32].encode()


class _Ticket:
    def __init__(self, table: Table, name: bytes) -> None:
        self._table, self._name = table, name
        self._lead: Lead | None = None

    def acquire(self) -> None:
        """Invalidates the ticket of any earlier renewal of this key."""
        table, key = self._table, _ticket_key(self._name)
        if not table._durable:
            table._objects.renewals[self._name] = self
            return
        table.evict(key)
        with suppress(Timeout):  # Another renewal has started since, and supersedes this one.
            begun = table.begin(key, timeout=0, ttl=0, stale_for=0, renew_before=0)
            self._lead = begun if isinstance(begun, Lead) else None

    def is_valid(self) -> bool:
        if not self._table._durable:
            return self._table._objects.renewals.get(self._name) is self
        try:
            if self._lead is not None:
                self._lead.renew()
        except Stale:
            self._lead = None
        return self._lead is not None

    def release(self) -> None:
        self._table._objects.end_renewal(self._name, self)
        if self._lead is not None:
            with suppress(OnceflightError):  # The lease of the ticket ends by itself.
                self._lead.complete_for(0)


class Renewal:
    """One call of ``renew``. ``terms`` are the function's options for ``run``."""

    def __init__(self, table: Table, name: bytes, fn: Callable[[], Any], terms: dict[str, Any], is_async: bool) -> None:
        self._table, self._name, self._fn, self._terms = table, table._name(name), fn, terms
        self._is_async = is_async

    async def has_old_result(self) -> bool:
        """With ``at_most_once``, work must run under its own key's lead, so the old result cannot stay."""
        table = self._table
        if table._holds:
            return False
        if not table._durable:
            return self._name in table._objects.kept
        staleness = table._staleness.changed(self._terms.get("stale_for"), self._terms.get("renew_before"), False)
        return any(staleness) or await self._call(self._state) == "completed"  # A stale result has no visible record.

    def _state(self) -> str | None:
        record = self._table.look_up(self._name)
        return None if record is None else record.state

    def _wait_for_running_work(self) -> None:
        """A store cannot detach a flight, so callers would lack the old result until that flight has ended."""
        if self._table._durable and self._state() == "in progress":
            timeout, fingerprint = self._terms["timeout"], self._terms.get("fingerprint")
            with suppress(Mismatch):
                begun = self._table.begin(
                    self._name, timeout=timeout, fingerprint=fingerprint, stale_for=0, renew_before=0
                )
                if isinstance(begun, Lead):
                    begun.cancel()

    async def run(self) -> Any:
        if await self.has_old_result():
            return await self.replace()
        await self._call(_revoke_ticket, self._table, self._name)
        return await self._forget_and_run(self._fn)

    async def replace(self) -> Any:
        """Computes the new result while callers still get the old one, and then caches it."""
        ticket = _Ticket(self._table, self._name)
        try:
            await self._call(ticket.acquire)
            value = await finished(self._fn) if self._is_async else self._fn()
            await self._call(self._wait_for_running_work)
            if not await self._call(ticket.is_valid) or not self._is_cacheable(value):
                return value

            # The key is led by now, so a `forget` after this check detaches the flight.
            async def publish_async() -> Any:
                return value if await self._call(ticket.is_valid) else await finished(self._fn)

            def publish() -> Any:
                return value if ticket.is_valid() else self._fn()

            return await self._forget_and_run(publish_async if self._is_async else publish, ticket)
        finally:
            await self._call(ticket.release)

    def _is_cacheable(self, value: Any) -> bool:
        table = self._table
        if not table._durable:
            return table._objects.can_keep(self._name, value)
        result = write(value, self._terms["serializer"] or table._serializer)
        if result.lost and result.spare is None:
            result.warn()
            return False
        return True

    async def _forget_and_run(self, fn: Callable[[], Any], ticket: _Ticket | None = None) -> Any:
        table, name, calls = self._table, self._name, []

        def work() -> Any:
            calls.append(True)
            return fn()

        for _ in range(STORE_ATTEMPTS if table._durable else 1):
            await self._call(table._forget, name, ticket)
            if self._is_async:
                result = await table.aio.run(name, work, **self._terms)
            else:
                result = table.run(name, work, **self._terms)
            if calls:
                break
        return result

    async def _call(self, fn: Callable[..., Any], *arguments: Any) -> Any:
        """A task leaves calls that wait for the store to a thread."""
        return await aside(fn, *arguments) if self._is_async and self._table._durable else fn(*arguments)
