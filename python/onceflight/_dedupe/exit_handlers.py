"""Registers a function with ``atexit`` for the duration of a block.

Exit handlers run in reverse order, and the program's own may remove what a generator needs, such as a temporary
directory. The wait for a stream must therefore precede all handlers that existed when the stream started.

Before Python 3.14, ``atexit`` never reuses the slot of a removed handler, and scans all slots to remove one. Blocks
therefore share a handler for as long as that is the newest one.
"""

from __future__ import annotations

import atexit
import os
import sys
from contextlib import contextmanager
from typing import Callable, Iterator, Optional, Set, Tuple

LEAKS_SLOTS = sys.version_info < (3, 14) and hasattr(atexit, "_ncallbacks")

_shared: Optional[_SharedHandler] = None


@contextmanager
def at_exit(function: Callable[[], None]) -> Iterator[None]:
    """Calls ``function`` if the process exits during the block."""
    registry = _newest_handler() if LEAKS_SLOTS else atexit
    registry.register(function)
    try:
        yield
    finally:
        registry.unregister(function)


class _SharedHandler:
    def __init__(self, position: Tuple[int, int]) -> None:
        self.position = position
        """The process ID and the number of slots while this handler is the newest one."""
        self._functions: Set[Callable[[], None]] = set()
        self.register = self._functions.add
        self.unregister = self._functions.discard

    def __call__(self) -> None:
        for function in self._functions.copy():
            function()


def _newest_handler() -> _SharedHandler:
    """Needs no lock, because a race only registers one more handler."""
    global _shared
    handler = _shared
    process_id = os.getpid()  # A child needs its own handler, because multiprocessing may clear the inherited ones.
    slots = atexit._ncallbacks()
    if handler is None or handler.position != (process_id, slots):
        handler = _SharedHandler((process_id, slots + 1))
        atexit.register(handler)
        _shared = handler
    return handler
