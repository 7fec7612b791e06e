"""Forwards the native library's log events to the ``onceflight`` logger.

Events leave the library's queue only in ``flush``, which holds a lock until it has logged them. The listener thread
waits for events without removing them. The flush at exit therefore either finds an event in the queue or waits for the
thread that is logging it.
"""

from __future__ import annotations

import atexit
import ctypes
import logging
import os
import sys
import threading
import time

from .._common.green_threads import new_thread
from .._native import E_BUFFER, E_TIMEOUT, FOREVER, are_threads_green, lib, told

logger = logging.getLogger("onceflight")

# Both dicts are keyed by process ID, because a forked child has no listener thread, and may inherit a lock that is
# held.
_listeners: dict[int, threading.Thread] = {}
_locks: dict[int, threading.RLock] = {}


def listen() -> None:
    """Starts this process's listener thread, if the program has configured logging."""
    if not logger.hasHandlers():
        return
    thread = new_thread(target=_forward, name="onceflight-log", daemon=True)
    if _listeners.setdefault(os.getpid(), thread) is not thread:
        return
    flush()  # The library starts to queue events at the first read.
    # The forked workers of multiprocessing do not run atexit hooks.
    if multiprocessing := sys.modules.get("multiprocessing.util"):
        multiprocessing.Finalize(None, flush, exitpriority=0)
    try:
        thread.start()
    except RuntimeError:  # The process is out of threads or is shutting down. The next table tries again.
        del _listeners[os.getpid()]


def flush() -> None:
    """Logs all queued events. If another thread is logging an event, waits for that thread."""
    with _locks.setdefault(os.getpid(), threading.RLock()):
        while True:
            code, text = told(lib.log_next, 0)
            if code < 0:
                return
            logger.warning("%s", text)


@atexit.register
def _flush_at_exit() -> None:
    if os.getpid() in _listeners:
        flush()


def _forward() -> None:
    while True:
        # This call waits for an event without removing it: the buffer has size 0, so the library returns E_BUFFER and
        # keeps the event queued. A green thread polls instead, because it must not block in C.
        code = lib.log_next(0 if are_threads_green() else FOREVER, None, ctypes.byref(ctypes.c_size_t(0)))
        if code == E_BUFFER:
            flush()
        elif code == E_TIMEOUT:
            time.sleep(1)
        else:
            return
