"""``renew`` of decorated functions, for both threads and tasks (see ``_common.loops``).

The cached result stays in place while ``renew`` computes the new one outside any flight. The new result must not be
cached if the key was forgotten in the meantime, because it may then be based on outdated data. A *ticket* detects that:

* In memory, a ticket is an entry in ``Objects.renewals``. Renewals run concurrently, and one that publishes its result
  revokes the tickets of those that started earlier.
* Over a store, a ticket is the lead of an auxiliary key, which ``forget`` evicts. Renewals of one key therefore run one
  at a time, and those that are queued together share the next one.

Only ``insert`` replaces a result atomically, but it works only in memory and with the table's own options. In all other
cases a renewal forgets the key and leads it again, and a caller that arrives between the two steps runs the function.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Callable

from .._common.warn import warn
from .._native import LEAD
from .._objects import Outcome
from .._records import write
from .._table.native_cache import next_insert_id
from .._table.run import TOO_LARGE, Reply, steps
from .._table.to_thread import to_thread
from .._values.callee import finished
from .._values.names import to_name
from ..errors import Cancelled, Mismatch, NotKept, OnceflightError, Stale, Timeout
from ..outcome import Lead, Response

if TYPE_CHECKING:
    from ..table import Table

DEFAULT_MAX_RESPONSE_LEN = 16 << 20  # This is the library's default over a store.

# A store does not detach a forgotten flight, whose work may have read the old data. A renewal that only followed such a
# flight tries once more, because any flight that is running then has started later.
STORE_ATTEMPTS = 2

# Each lost attempt means that another caller ran the function after the renewal did, so giving up caches nothing older.
MAX_PUBLISH_ATTEMPTS = 8

_ENTRY_OPTIONS = ("ttl", "stale_for", "renew_before", "fingerprint")


class Renewal:
    """One call of ``renew``. ``options`` are the function's options for ``run``."""

    def __init__(
        self, table: Table, name: bytes, fn: Callable[[], Any], options: dict[str, Any], is_async: bool
    ) -> None:
        self._table, self._name, self._fn, self._options = table, table._name(name), fn, options
        self._is_async = is_async
        self._staleness = table._staleness.changed(options.get("stale_for"), options.get("renew_before"), table._holds)
        self._ticket: Lead | None = None
        self._is_published = False

    async def run(self) -> Any:
        if self._table._holds:
            return await self._forget_and_run()
        try:
            if not await self._acquire_ticket():
                return await self._run(self._fn)
            if not await self.has_old_result():
                return await self._forget_and_run()
            value = await finished(self._fn) if self._is_async else self._fn()
            return await self._call(self._publish, value)
        finally:
            await self._call(self._release_ticket)

    async def has_old_result(self) -> bool:
        """Returns whether there is a result to preserve, or an earlier renewal that may still cache one.

        With ``at_most_once``, work must run under its own key's lead, so the old result cannot be preserved.
        """
        table = self._table
        if table._holds:
            return False
        if not table._durable:
            running = tuple(table._objects.renewals.get(self._name, ()))
            return self._name in table._objects.kept or any(each is not self for each in running)
        return any(self._staleness) or await self._call(self._state) == "completed"  # A stale result has no record.

    async def _acquire_ticket(self) -> bool:
        """Returns False if, instead, a renewal that started after this call has cached its result."""
        table = self._table
        if not table._durable:
            table._objects.begin_renewal(self._name, self)
            return True
        key, has_waited = table._ticket_key(self._name), False
        options = {"timeout": self._options["timeout"], "ttl": 0, "stale_for": 0, "renew_before": 0}
        while True:
            with suppress(Cancelled):
                begun = await table.aio.begin(key, **options) if self._is_async else table.begin(key, **options)
                if not isinstance(begun, Response):  # With BYPASS there is no ticket, and nothing is published.
                    self._ticket = begun if isinstance(begun, Lead) else None
                    return True
                if has_waited and begun.data == self._receipt():
                    return False
            has_waited = True

    def _receipt(self) -> bytes:
        """The response that tells queued renewals which request has a new result."""
        return hashlib.sha256(to_name([self._name, self._options.get("fingerprint")])).digest()[:16]

    def _has_ticket(self) -> bool:
        if not self._table._durable:
            return self in self._table._objects.renewals.get(self._name, ())
        if self._ticket is not None:
            with suppress(Stale):
                self._ticket.renew()
                return True
        return False

    def _release_ticket(self) -> None:
        self._table._objects.end_renewal(self._name, self)
        if self._ticket is not None:
            with suppress(OnceflightError):  # The ticket's lease expires if this fails.
                self._ticket.complete_for(0, self._receipt() if self._is_published else b"")

    def _publish(self, value: Any) -> Any:
        """Caches the value unless the ticket was revoked. Returns the value as other callers get it."""
        table, name, options = self._table, self._name, self._options
        if not self._is_cacheable(value):
            return value
        if not table._durable and table._ttl_ms and all(options.get(each) is None for each in _ENTRY_OPTIONS):
            outcome = Outcome.of(next_insert_id(), value, options["copy"])
            if outcome.error is None:
                table._objects.insert(name, outcome, (table._ttl_ms + self._staleness.stale_for) / 1000, self)
            return value
        self._wait_for_running_work()
        for _ in range(MAX_PUBLISH_ATTEMPTS):
            if not self._has_ticket():
                break
            table._invalidate(name)
            timeout = options["timeout"] if table._durable else 0  # In memory, the next attempt detaches a leader.
            request = table._make_request(name, timeout, options["ttl"], options["lease"], options.get("fingerprint"))
            try:
                lead = table.begin(name, _request=self._staleness.put(request))
            except (Cancelled, Mismatch, NotKept, Timeout) as error:
                if table._durable and isinstance(error, Timeout):
                    raise
                continue
            if not isinstance(lead, Lead) or lead._grant is None:
                continue
            # The key is in flight now, so a `forget` after this check prevents the result from being cached.
            if not (self._has_ticket() if table._durable else table._objects.supersede_renewals(name, self)):
                lead.cancel()
                break
            lead._grant.event.outcome = LEAD
            reply: Reply = [lead._grant]
            lead._grant = None
            todo = steps(table, name, self._fn, request, options["serializer"], options["copy"], reply)
            result = table._follow(todo, lambda: value, reply)
            self._is_published = True
            return result
        return value

    def _is_cacheable(self, value: Any) -> bool:
        table = self._table
        if not table._durable:
            return table._objects.can_keep(self._name, value)
        result = write(value, self._options["serializer"] or table._serializer)
        max_len = table._settings["max_response_len"]
        if result.data is not None and len(result.data) > (DEFAULT_MAX_RESPONSE_LEN if max_len is None else max_len):
            result.lost = TOO_LARGE
        if result.lost and result.spare is None:
            warn(f"renew has left the old result in place: {result.lost}")
            return False
        return True

    def _wait_for_running_work(self) -> None:
        """A store cannot detach a flight, so forgetting the key now would leave callers without the old result."""
        if self._table._durable and self._state() == "in progress":
            timeout, fingerprint = self._options["timeout"], self._options.get("fingerprint")
            with suppress(Cancelled, Mismatch, NotKept):
                begun = self._table.begin(
                    self._name, timeout=timeout, fingerprint=fingerprint, stale_for=0, renew_before=0
                )
                if isinstance(begun, Lead):
                    begun.cancel()

    def _state(self) -> str | None:
        record = self._table.look_up(self._name)
        return None if record is None else record.state

    async def _forget_and_run(self) -> Any:
        """Runs the function as an ordinary leader, so that other callers share its result."""
        calls = []

        def work() -> Any:
            calls.append(True)
            return self._fn()

        for _ in range(STORE_ATTEMPTS if self._table._durable else 1):
            await self._call(self._table._invalidate, self._name)
            result = await self._run(work)
            if calls:
                break
        self._is_published = True
        return result

    async def _run(self, fn: Callable[[], Any]) -> Any:
        if self._is_async:
            return await self._table.aio.run(self._name, fn, **self._options)
        return self._table.run(self._name, fn, **self._options)

    async def _call(self, fn: Callable[..., Any], *arguments: Any) -> Any:
        """Calls ``fn``. A task uses a thread for it if it would wait for the store."""
        return await to_thread(fn, *arguments) if self._is_async and self._table._durable else fn(*arguments)
