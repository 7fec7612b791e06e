"""The frequent calls into the library, as built-in functions, which take a tenth of the time of a call through ctypes.

``src/ffi/cpython.rs`` defines them, and importing this module adds them to it. They need a module that can be imported,
because cloudpickle sends them by name together with a decorated function.

Each keeps the GIL and never waits. Unless noted, it is the C function of the same name with the prefix ``onceflight_``.
A key is one ``bytes`` object. A pointer is an address or None, and the caller must keep its target alive.
"""

from __future__ import annotations

import ctypes
import sys
from ctypes import c_char_p, c_void_p, py_object
from typing import Any, Callable, NamedTuple, Optional

from ._library import PATH

Pointer = Optional[int]


class Signature(NamedTuple):
    """What ``find_call`` must know about a function."""

    prefix: bytes
    positional: int
    """The number of parameters that can be passed by position."""
    parameters: tuple[tuple[bytes, str | None, object], ...]
    """For each parameter, the bytes that precede its value in the key, its interned keyword, and its default."""


find_call: Callable[[Pointer, Signature, tuple[Any, ...], dict[str, Any]], int | bytes | None]
"""Encodes the default key of a call, and returns the handle of its fresh result, or else the key.

Returns None unless the arguments fit the signature, each is None, a ``bool``, an ``int`` or a ``str``, and the key is
short. No other thread may have the dict of keywords.
"""
find_key: Callable[[Pointer, bytes, object], int | bytes | None]
"""Like ``find_call``, for a prefix and what ``key`` has returned: ``int``, ``str``, ``bytes`` or a tuple of them."""
queue_poll: Callable[[Pointer, Pointer], int]
"""``queue_next`` with a timeout of 0."""
fresh_handle: Callable[[Pointer, bytes], int]
local_data: Callable[[Pointer, bytes], bytes | None]
"""``get_local``, which returns the bytes of a copy with the status 0, or else None."""
begin_event: Callable[[Pointer, bytes, Pointer], int]
begin_async: Callable[[Pointer, Pointer, Pointer, int, Pointer, Pointer], int]
complete_handle: Callable[[Pointer, int, int, int, int], int]
response_handle: Callable[[Pointer], int]
response_free: Callable[[Pointer], object]
next_released: Callable[[Pointer, int], int]
available_bytes: Callable[[Pointer], int]


def _add_functions() -> None:
    library = ctypes.PyDLL(PATH)
    library.onceflight_cpython_symbols.restype = c_char_p
    library.onceflight_cpython_methods.restype = c_void_p
    addresses = [_address_of(name) for name in library.onceflight_cpython_symbols().decode().split()]
    methods = library.onceflight_cpython_methods((c_void_p * len(addresses))(*addresses))
    # Indexing returns a new function object, so the prototypes that other packages have set do not apply.
    ctypes.pythonapi["PyModule_AddFunctions"](py_object(sys.modules[__name__]), c_void_p(methods))


def _address_of(symbol: str) -> int:
    try:
        return ctypes.addressof(ctypes.c_char.in_dll(ctypes.pythonapi, symbol))
    except ValueError:
        raise ImportError(
            f"onceflight needs CPython's symbol {symbol}, which this process does not export. A program that embeds "
            "Python must load libpython with RTLD_GLOBAL, or be linked with -rdynamic"
        ) from None


_add_functions()
