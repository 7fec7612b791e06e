"""Keeps the native table of a closed ``Table`` alive while it still saves results or releases keys.

Freeing it would discard the unrecorded results, so their work would run again. It would also wait for the releases,
perhaps on an event loop.
"""

from __future__ import annotations

import atexit
import ctypes

from .._native import Core, StatsStruct, quick
from .timer import start_timer

CHECK_INTERVAL = 0.25  # seconds

_settling: set[Core] = set()
# Freeing a table makes a last attempt to release its keys.
atexit.register(_settling.clear)


def keep_while_settling(core: Core) -> None:
    if not _is_settling(core):
        _settling.discard(core)
        return
    _settling.add(core)
    try:
        start_timer(CHECK_INTERVAL, core, keep_while_settling)
    except RuntimeError:  # The process is out of threads or is shutting down.
        _settling.discard(core)


def _is_settling(core: Core) -> bool:
    """Returns whether the library has a lead. One that is still working counts too, because its save may fail."""
    stats = StatsStruct(ctypes.sizeof(StatsStruct))
    return core.durable and quick.table_stats(core.pointer, ctypes.byref(stats)) == 0 and stats.in_flight > 0
