"""Decides for which keys a ``NothingHappened`` speaks.

It releases every key that it passes through, up to and including the first that has ``at_most_once``. The work of a
key further out may have had an effect before it called the inner work, so for that key it is an ordinary exception.

The exception records when it has released such a key. Work that started later has raised the same object again.
"""

from __future__ import annotations

from time import monotonic

from ..errors import NothingHappened


def reports_no_effect(error: BaseException | None, started_at: float) -> bool:
    """Returns whether ``error`` says that the work which started at this monotonic time had no effect."""
    return isinstance(error, NothingHappened) and error._released_at < started_at


def consume(error: BaseException | None) -> None:
    """Records that ``error`` has released a key with ``at_most_once``."""
    if isinstance(error, NothingHappened):
        error._released_at = monotonic()
