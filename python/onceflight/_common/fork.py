"""Resets the package's state in a forked child.

Python runs its fork hooks only for forks that it makes itself, and uWSGI forks in C. After such a fork, the native
library rejects the child's first call. The package reacts by calling ``reset_if_forked``, which runs the hooks.
"""

from __future__ import annotations

import os
import threading
from typing import Callable, Dict, List

_process = os.getpid()
_hooks: List[Callable[[], None]] = []
# Each process has its own lock, because a child may inherit a lock that is held.
_locks: Dict[int, threading.RLock] = {}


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


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=reset_if_forked)
