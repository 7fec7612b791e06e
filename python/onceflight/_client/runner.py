"""Identifies the task or thread that is running."""

from __future__ import annotations

import asyncio
import sys

from .._common.green_threads import caller_id


def current_runner() -> object:
    """Returns the current task, or else the ID of the current thread or greenlet."""
    try:
        return asyncio.current_task() or caller_id()
    except RuntimeError:
        pass
    try:
        return sys.modules["trio"].lowlevel.current_task()
    except (KeyError, RuntimeError):
        return caller_id()
