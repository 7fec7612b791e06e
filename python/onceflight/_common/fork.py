"""Starts anew in the child of a fork.

Python calls its own hooks only where it forks itself. uWSGI forks in C. There the library refuses the first calls, and
then ``start_anew`` does what the hooks would have done.
"""

from __future__ import annotations

import os
import threading
from typing import Callable, Dict, List

_process = os.getpid()
_starts: List[Callable[[], None]] = []
_turns: Dict[int, threading.RLock] = {}  # of each process: a fork may find its parent's locked for good


def in_child(start: Callable[[], None]) -> None:
    """Calls that once in each child, before anything else uses this package there."""
    _starts.append(start)


def is_too_early() -> bool:
    """Whether this is a child where not everything has started anew yet.

    Python already drops what the parent's other threads had. A callback takes no lock then, since one of them may have
    held it.
    """
    return os.getpid() != _process


def start_anew() -> None:
    """Does so in a child where that is still to do. Of several threads, one does it, and the others wait."""
    global _process
    if not is_too_early():
        return
    with _turns.setdefault(os.getpid(), threading.RLock()):
        if is_too_early():
            for start in _starts:
                start()
            _process = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=start_anew)
