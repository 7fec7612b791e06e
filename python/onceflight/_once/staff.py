"""What staff, and a bank's webhook, do with the records of ``@once``, in any framework."""

from __future__ import annotations

from datetime import datetime
from typing import List, NamedTuple, Optional, Union

from ..errors import InvalidArgument
from . import leases
from .application import DONE, FREE, REQUESTS, ROUTES, caller_of
from .steps import Records, Steps, Undecided

QUIET = 60.0
"""Seconds after its lease from which on staff see work that hasn't said that it failed. It may only have stalled."""


class _Listed(NamedTuple):
    request: str
    """Such as ``POST /orders/7/pay, user 5``. A route's key follows it."""
    since: datetime
    number: int


class UnknownOutcome(_Listed):
    """A request of which nobody knows whether it took effect. Look at the bank's list, and then `decide`."""

    key: str = ""
    """The client's, or the route's, such as ``order 7``."""
    has_committed: bool = False
    """The view has committed something to your database."""


def unknown_outcomes(
    records: Records, file: Optional[str], quiet: Optional[float] = None
) -> Steps[List[UnknownOutcome]]:
    found = yield from records.undecided((REQUESTS, ROUTES), QUIET if quiet is None else quiet)
    return [_listed(it) for it in found if not (file and leases.is_held(file, it.epoch))]


def _listed(found: Undecided) -> UnknownOutcome:
    text = found.key.decode("utf-8", "replace")
    if found.scope == ROUTES:
        request, key = ", ".join(filter(None, (found.note, text))), text.partition(": ")[2]
    else:
        name, _, request = text.partition("\n")
        key = name[32:].rpartition("@")[0] or name[32:]  # between the digits of its scope and its host
    outcome = UnknownOutcome(request, found.since, found.epoch)
    outcome.key, outcome.has_committed = key, found.has_committed
    return outcome


def decide(records: Records, file: Optional[str], outcome: Union[UnknownOutcome, str], happened: bool) -> Steps[bool]:
    if isinstance(outcome, str):
        key, silent = outcome, (yield from unknown_outcomes(records, file, 0))
        named = [it for it in silent if key == it.key or ": " in key and it.request.endswith((f" {key}", f".{key}"))]
        if len(named) > 1:
            requests = "; ".join(it.request for it in named)
            raise InvalidArgument(f"the key {key!r} is that of several requests: {requests}. Pass one of the list")
        if not named:
            return False
        outcome = named[0]
    return (yield from records.decide(outcome.number, DONE if happened else FREE))


def drop_answers(records: Records, user: Union[str, int]) -> Steps[int]:
    count = 0
    for name in user, f"id {user}", f"pk {user}":  # in FastAPI, an object has its attribute in its name
        caller = caller_of(user=name)
        in_answer, in_key = caller.owner.encode(), f", {caller.label}".encode()
        count += yield from records.drop_answers((REQUESTS, ROUTES), in_answer, in_key, DONE.data)
    return count
