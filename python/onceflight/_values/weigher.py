"""Calls the ``weigher`` of a table, which replaces the estimate of ``sizes.py``."""

from __future__ import annotations

import logging
import sys
from typing import Any, Callable, Optional

from .._common import checks


class Weigher:
    def __init__(self, function: Callable[[Any], Optional[float]]) -> None:
        checks.function("weigher", function, "len")
        self._function = function
        self._has_warned = False

    def weigh(self, value: Any) -> Optional[int]:
        """Returns the bytes of a result, or None if the table has to measure it."""
        if value is None:
            return None
        try:
            weight = self._function(value)
            return None if weight is None else _to_bytes(weight)
        except Exception:  # The work is done, so its callers must get the result.
            if not self._has_warned:
                self._has_warned = True
                logging.getLogger("onceflight").warning(
                    "the table's weigher failed for a result of type %s, so the table measures such results itself. "
                    "Return a number of bytes, or None for a result that the weigher does not handle",
                    type(value).__name__,
                    exc_info=True,
                )
            return None


def _to_bytes(weight: float) -> int:
    if weight < 0:
        raise ValueError(f"the weight {weight} is negative")
    return int(min(weight, sys.maxsize))  # ``int`` rejects infinity.
