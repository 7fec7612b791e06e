"""For staff, and for a bank's webhook."""

from __future__ import annotations

from typing import List, Union

from django.db import connections, transaction

from .._once import staff
from .._once.staff import UnknownOutcome
from .._once.steps import run
from .conf import database, rules
from .database import execute, file_of


def unknown_outcomes() -> List[UnknownOutcome]:
    """What staff have to look at, the latest first."""
    return run(staff.unknown_outcomes(rules().records, file_of(connections[database()])), execute)


def decide(outcome: Union[UnknownOutcome, str], *, happened: bool) -> bool:
    """Settles a request: one of the list, or the one with this key, such as ``order 7``. If it happened, nobody can
    send it again; if not, the customer can. False: it is settled already, or still at work.
    """
    with transaction.atomic(using=database()):
        return run(staff.decide(rules().records, file_of(connections[database()]), outcome, happened), execute)


def drop_answers(user: Union[str, int]) -> int:
    """Drops the answers that are kept for the user with this id, and returns how many. Their orders stay done."""
    return run(staff.drop_answers(rules().records, user), execute)
