"""Logs the warnings of a store's setup, such as a new table that hides another, without starting a thread."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Iterator

from .._native import lib, told
from . import events


@contextmanager
def logging_setup_warnings() -> Iterator[None]:
    """Logs the library's events of this block, even if the program has not configured logging."""
    # The library queues its events only after a first read.
    if events.logger.hasHandlers():
        events.flush()
    else:
        _discard_events()
    try:
        yield
    finally:
        events.flush()


def _discard_events() -> None:
    """Empties the queue, so that a program without logging does not print the old events of other tables."""
    while told(lib.log_next, 0)[0] >= 0:
        pass
