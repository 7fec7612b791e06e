"""Finds the native library, and checks its version."""

from __future__ import annotations

import ctypes
import os
from ctypes import c_char_p
from pathlib import Path

VERSION = "0.3.0"  # The package and its library are released together.


def _find() -> str:
    """$ONCEFLIGHT_LIBRARY, then the copy inside the wheel, then the system's."""
    named = os.environ.get("ONCEFLIGHT_LIBRARY")
    if named:
        return named
    for name in ("libonceflight.so", "libonceflight.dylib", "onceflight.dll"):
        packaged = Path(__file__).parent / "_lib" / name
        if packaged.exists():
            return str(packaged)
    from ctypes.util import find_library  # This import is slow, and a wheel never needs it.

    found = find_library("onceflight")
    if found:
        return found
    raise ImportError(
        "libonceflight was not found: install a wheel that carries it, install the library, "
        "or set ONCEFLIGHT_LIBRARY to the path of the shared object"
    )


def _check_version(path: str) -> None:
    """Rejects a library that is older than the package, or of another minor version.

    This runs before the other functions are looked up, because such a library may lack some of them.
    """
    library = ctypes.CDLL(path)
    major, minor, patch = (int(part) for part in VERSION.split("."))
    loaded_series, loaded_patch = divmod(library.onceflight_version_number(), 1000)
    if divmod(loaded_series, 1000) == (major, minor) and loaded_patch >= patch:
        return
    library.onceflight_version_string.restype = c_char_p
    raise ImportError(
        f"{path} is onceflight {library.onceflight_version_string().decode()}, but this package needs {VERSION}; "
        "install that library, or unset ONCEFLIGHT_LIBRARY to use the package's own"
    )


PATH = _find()
_check_version(PATH)
