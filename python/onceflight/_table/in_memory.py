"""Settles the lead of ``run`` in memory. The outcomes are those that ``over_store`` lists for the leader's process,
except that all callers share the object itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from .._builtins import complete_handle
from .._native import DEFAULT, Request, quick
from .._objects import Objects, Outcome, shareable
from ..outcome import ASKED, Grant, Response
from .error_ttl import failure_ttl_ms
from .protocol import CALL, NotCalled, Raised, Steps
from .result_ttl import result_ttl_ms

if TYPE_CHECKING:
    from .run import Caller


def lead_in_memory(caller: Caller, grant: Grant) -> Steps:
    """Calls the function under an in-memory lead, and shares its result or its exception."""
    objects = caller.table._objects  # The function may fork, which gives the table new objects.
    try:
        yield CALL
    except NotCalled:
        grant.state = ASKED  # The lead is cancelled, so ``at_most_once`` does not block the key.
        raise
    reply = caller.reply
    if caller.refresh is not None:
        caller.refresh.check_arguments(grant)
    if type(reply[0]) is Raised:
        if caller.refresh is not None:
            caller.refresh.note_failure(grant, caller.request)
        if ttl_ms := failure_ttl_ms(caller.request, grant, reply[0].error):
            objects.cache_failure(grant, reply[0].error, ttl_ms)
            return
        # A refresh does not bind its key to a fingerprint, and must not count as a lost attempt.
        share_error(objects, grant, reply[0], caller.table._holds, None if caller.renews else caller.request)
    elif caller.renews and caller.table._is_cached(caller.name) and not objects.can_keep(caller.name, reply[0]):
        grant.state = ASKED  # The lead is cancelled, because the result would replace one that callers can use.
    else:
        _share_with_options(caller, objects, grant, reply[0])


def requested_ttl_ms(caller: Caller) -> int:
    request = caller.request
    return caller.table._ttl_ms if request is None or request.ttl_ms == DEFAULT else int(request.ttl_ms)


def _share_with_options(caller: Caller, objects: Objects, grant: Grant, returned: Any) -> None:
    table = caller.table
    ttl_ms = requested_ttl_ms(caller)
    if caller.ttl_of is not None:
        stated_ms = result_ttl_ms(caller.ttl_of, caller.name, returned)
        if caller.renews and stated_ms == 0 and (old := grant.stale()) is not None:
            table._forget_response(caller.name, old)  # The flight goes on, so new callers follow it.
            del old
        ttl_ms = stated_ms or 0
    objects.complete(grant, returned, ttl_ms, caller.ttl_of is not None, caller.copies)
    if caller.renews:
        objects.make_room(0)
    if table._lacks_ttl and (caller.request is None or caller.request.ttl_ms == DEFAULT):
        table._warn_of_missing_ttl()


def share_error(objects: Objects, grant: Grant, raised: Raised, at_most_once: bool, request: Request | None) -> None:
    """Passes the exception to the followers without caching it. ``over_store._abandons`` explains when it abandons."""
    has_effect = raised.has_effect(grant, at_most_once)  # The followers must see what this records in the exception.
    if at_most_once and not has_effect:
        objects.fail(grant, raised.error, _complete_without_caching)  # A failure would block the key.
    elif has_effect and request is not None and request.fingerprint is not None:
        objects.fail(grant, raised.error, quick.abandon_with_handle)
    else:
        objects.fail(grant, raised.error, quick.fail_with_handle)


def _complete_without_caching(table: int | None, lead: int, handle: int) -> int:
    return complete_handle(table, lead, handle, 0, 0)


def find(objects: Objects, response: Response, copies: bool) -> Outcome | Response:
    """Returns the outcome that a response stands for. One from ``Lead.complete`` has no object, and is returned."""
    handle = response._handle()
    return to_outcome(objects.kept[handle], copies) if handle else response


def to_outcome(result: Any, copies: bool) -> Outcome:
    """Wraps an item of ``Objects.kept``. A caller with ``copies`` gets a copy, whatever the leader asked for."""
    outcome = result if type(result) is Outcome else Outcome(result)
    if copies and outcome.error is None and outcome.copier is None:
        outcome = shareable(outcome.value, True)
    return outcome
