"""Logs the warnings of a store's setup, such as a new table that hides another, without starting a thread."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Iterator

from .._native import lib, told
from . import events

# This starts the warning of src/store/lazy.rs. The first call reports that outage, and a program that is only imported,
# as in a container's build, must print nothing.
DEFERRED_OUTAGE = "the store is unavailable"


@contextmanager
def logging_setup_warnings() -> Iterator[None]:
    """Logs the library's events of this block, even if the program has not configured logging."""
    # The library queues its events only after a first read.
    if events.logger.hasHandlers():
        events.flush()
    else:
        _take_events()  # A program without logging must not print the old events of other tables.
    try:
        yield
    finally:
        for text in _take_events():
            if not text.startswith(DEFERRED_OUTAGE):
                events.logger.warning("%s", text)


def _take_events() -> list[str]:
    texts: list[str] = []
    while True:
        code, text = told(lib.log_next, 0)
        if code < 0:
            return texts
        texts.append(text)
