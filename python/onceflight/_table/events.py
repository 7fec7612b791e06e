"""Logs what happens to tables over stores outside of any call, under the name ``onceflight``."""

from __future__ import annotations

import atexit
import logging
import os
import threading
import time

from .._native import E_TIMEOUT, FOREVER, are_threads_green, lib, told

logger = logging.getLogger("onceflight")
_listeners: dict[int, threading.Thread] = {}  # of each process: the child of a fork has no threads


def listen() -> None:
    """Starts a thread that passes events to the log, if the program has set up its logging."""
    if logger.hasHandlers():
        thread = threading.Thread(target=_hand_on, name="onceflight-log", daemon=True)
        if _listeners.setdefault(os.getpid(), thread) is thread:
            _hand_on_what_is_there()  # the library keeps events from this call on
            try:
                thread.start()
            except RuntimeError:  # no more threads, or Python is ending: the next table tries again
                del _listeners[os.getpid()]


@atexit.register
def _hand_on_what_is_there() -> None:
    """A short program may end before the thread has run."""
    while os.getpid() in _listeners:
        code, text = told(lib.log_next, 0)
        if code < 0:
            return
        logger.warning("%s", text)


def _hand_on() -> None:
    while True:
        green = are_threads_green()  # such a thread shares one with all others, which mustn't wait in C
        code, text = told(lib.log_next, 0 if green else FOREVER)
        if code == E_TIMEOUT:
            time.sleep(1)
        elif code < 0:
            return
        else:
            logger.warning("%s", text)
