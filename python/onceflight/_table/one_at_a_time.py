"""One caller at a time for each key: a lead that shares nothing, and so passes on to the next caller in line."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, contextmanager, suppress
from threading import get_ident
from time import monotonic
from typing import TYPE_CHECKING, AsyncIterator, Callable, Iterator, Optional, Tuple

from .. import _native
from .._values.names import to_name
from ..errors import Cancelled
from ..outcome import Begun, Lead

if TYPE_CHECKING:
    from ..table import Table

PREFIX = b"\xffone at a time:"  # so a result under the same key is none of its business


@contextmanager
def one_at_a_time(table: Table, key: object, timeout: Optional[float]) -> Iterator[None]:
    name, request = _asking(table, key, timeout)
    lead: Optional[Begun] = None
    while not isinstance(lead, Lead):
        with suppress(Cancelled):  # by the policy "fail_all"
            lead = table.begin(name, same_thread=True, _request=request())
    with lead:
        try:
            yield
        finally:
            _pass_on(table, lead)


@asynccontextmanager
async def one_at_a_time_async(table: Table, key: object, timeout: Optional[float]) -> AsyncIterator[None]:
    name, request = _asking(table, key, timeout)
    lead: Optional[Begun] = None
    while not isinstance(lead, Lead):
        with suppress(Cancelled):
            lead = await table.aio.begin(name, _request=request())
    if lead._grant is not None:  # so that a wait of this task for itself is found
        lead._grant.enter(name, (get_ident(), asyncio.current_task(), monotonic(), None, 0))
    try:
        yield
    finally:
        if table._durable:
            await table.aio.settle(_pass_on, table, lead)
        else:
            _pass_on(table, lead)


def _asking(table: Table, key: object, timeout: Optional[float]) -> Tuple[bytes, Callable[[], _native.Request]]:
    name, start = table._name(PREFIX + to_name(key)), monotonic()
    table._ask_for(name, timeout, 0, None, None)  # checks the timeout

    def request() -> _native.Request:
        # A turn is no work that may have happened, so the next one comes also with at_most_once.
        return table._ask_for(name, timeout and max(start + timeout - monotonic(), 0), 0, None, None, _native.RECOVER)

    return name, request


def _pass_on(table: Table, lead: Lead) -> None:
    """A cancel keeps the order of the line. But a store remembers a lost leader until somebody completes."""
    if table._durable and not lead.followers():
        lead.complete_for(0)
    else:
        lead.cancel()
