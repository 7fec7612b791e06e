"""Warnings that are attributed to the calling program."""

from __future__ import annotations

import sys
import warnings


def warn(text: str) -> None:
    """Attributes the warning to the line that called this package. Python shows it once per line."""
    level, frame = 1, sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("onceflight."):
        level, frame = level + 1, frame.f_back
    warnings.warn(text, RuntimeWarning, stacklevel=level)
