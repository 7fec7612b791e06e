"""Warnings that name the program's own line."""

from __future__ import annotations

import sys
import warnings


def warn(text: str) -> None:
    """Names the line that called this package. Python shows a warning once for each line."""
    level, frame = 1, sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("onceflight."):
        level, frame = level + 1, frame.f_back
    warnings.warn(text, RuntimeWarning, stacklevel=level)
