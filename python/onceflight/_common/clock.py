"""The clock that the native library uses for TTLs (see ``src/platform/clock.rs``).

``time.monotonic`` stops while a machine is suspended, so a result that is timed by it would outlive its TTL.
"""

from __future__ import annotations

import sys
import time
from functools import partial
from typing import Callable

now: Callable[[], float]
if sys.platform == "win32":
    now = time.perf_counter
else:
    now = partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
