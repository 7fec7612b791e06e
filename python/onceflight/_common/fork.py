"""Resets the package's state in a forked child.

Python runs its fork hooks only for forks that it makes itself, and uWSGI forks in C. After such a fork, the native
library rejects the child's first call. The package reacts by calling ``reset_if_forked``, which runs the hooks.
"""

from __future__ import annotations

import mmap
import os
import sys
import threading
from typing import Callable, Dict, List

MADV_WIPEONFORK = 18  # Python's mmap module lacks this constant of Linux.

_process = os.getpid()
_hooks: List[Callable[[], None]] = []
# Each process has its own lock, because a child may inherit a lock that is held.
_locks: Dict[int, threading.RLock] = {}


def _new_marker() -> mmap.mmap | bytes:
    if sys.platform != "linux":
        return b"\0"
    try:
        marker = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
        marker.madvise(MADV_WIPEONFORK)
    except OSError:
        return b"\0"
    marker[0] = 1
    return marker


process_marker = _new_marker()
"""While its only byte is 1, no reset is pending. The kernel clears it in a child. Reading it is faster than the system
call of ``is_reset_pending``, which decides whenever the byte is 0.
"""


def in_child(hook: Callable[[], None]) -> None:
    """Registers a hook that runs once in each child, before any other use of this package."""
    _hooks.append(hook)


def is_reset_pending() -> bool:
    """Returns whether this is a forked child whose hooks have not finished.

    Before the hooks finish, Python is already freeing the objects of the parent's other threads. The finalizers of
    those objects must not take locks, because one of those threads may have held a lock at the fork.
    """
    return os.getpid() != _process


def reset_if_forked() -> None:
    """Runs the hooks if they are pending. One thread runs them, and the others wait."""
    global _process
    if not is_reset_pending():
        return
    with _locks.setdefault(os.getpid(), threading.RLock()):
        if is_reset_pending():
            for hook in _hooks:
                hook()
            _process = os.getpid()
            if isinstance(process_marker, mmap.mmap):
                process_marker[0] = 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=reset_if_forked)
