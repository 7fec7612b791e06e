"""The bytes by which a table knows a key or a payload: any value, of any length. Stored records are found by them.

What ``_keys`` accepts has the bytes that it has there. Any other value has ``FF``, a tag, ``:`` and its content.

| what | its content |
|-|-|
| a list, a set | the items, as of a tuple; those of a set sorted |
| a dict | its pairs, sorted, each as a tuple |
| a float, a ``Decimal``, a date, a time, a path and the like | its text |
| an enum | its class and its name |
| a dataclass | its class and its fields |
| an array of numpy; a frame or a series of pandas | types, shape or labels, and items |
| another object that has its own ``==`` | what ``pickle`` would make it from |

``True``, ``False`` and ``None`` are ``FF`` and that word. ``None`` is refused alone and in a tuple, where it is usually
an id that is missing: all such calls would share one result.
"""

from __future__ import annotations

import dataclasses
import hashlib
import sys
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from numbers import Integral
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType
from typing import Any, Callable, Iterable, Tuple
from uuid import UUID

from ._keys import join, to_key

KEY_LEN = 64 << 10  # the library's own max_key_len
SHOWN = 100  # bytes of a longer key that stay readable, for the log and for operators

_TEXTS: Tuple[Tuple[type, Callable[[Any], str]], ...] = (
    (float, float.__repr__),
    (complex, complex.__repr__),
    (Decimal, str),
    (Fraction, str),
    (date, lambda value: value.isoformat()),  # a datetime, too
    (time, lambda value: value.isoformat()),
    (timedelta, str),
    (PurePath, str),
)


def to_name(value: Any) -> bytes:
    """Raises ``TypeError`` for what is no value, such as a connection."""
    if isinstance(value, tuple):
        return _tagged("tuple", map(to_name, value))
    if value is None or isinstance(value, (str, bytes)):
        return to_key(value)  # type: ignore[arg-type] # it says why None is refused
    try:
        return _bytes(value)
    except RecursionError:
        raise TypeError("a value that contains itself can't identify a request: pass an id, or other text") from None


def shortened(name: bytes) -> bytes:
    """For a name that is longer than ``KEY_LEN``."""
    return name[:SHOWN] + b"\xffsha256:" + hashlib.sha256(name).hexdigest().encode()


def is_empty(value: object) -> bool:
    """Returns whether all calls with this key would be the same."""
    if isinstance(value, tuple):
        return all(is_empty(item) for item in value)
    return value is None or (isinstance(value, (str, bytes, bytearray, memoryview, dict)) and not value)


def _bytes(value: Any, is_state: bool = False) -> bytes:
    """``is_state``: of an object, as pickle sees it. There, classes and functions say how to make the object."""

    def each(tag: str, *items: Any) -> bytes:
        return _tagged(tag, [_bytes(item, is_state) for item in items])

    if value is None or isinstance(value, bool):
        return b"\xff" + repr(value).encode()
    numpy, pandas = sys.modules.get("numpy"), sys.modules.get("pandas")
    if numpy is not None and isinstance(value, (numpy.datetime64, numpy.timedelta64)):  # the latter is an Integral
        return each("numpy", str(value))
    if isinstance(value, (str, bytes, bytearray, memoryview, Integral, UUID)):
        return to_key(value)  # type: ignore[arg-type]
    if isinstance(value, (tuple, list)):
        return each("tuple" if isinstance(value, tuple) else "list", *value)
    if isinstance(value, dict):
        return _tagged("dict", sorted(each("tuple", *pair) for pair in value.items()))
    if isinstance(value, (set, frozenset)):
        return _tagged("set", sorted(_bytes(item, is_state) for item in value))
    kind = type(value)
    if isinstance(value, Enum):
        return each("enum", kind.__qualname__, value.name if value.name in type(value).__members__ else value.value)
    for base, text in _TEXTS:
        if isinstance(value, base):
            return each(base.__name__.lower(), text(value))
    if dataclasses.is_dataclass(kind):
        fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(kind)}
        return each("dataclass", kind.__qualname__, fields)
    if numpy is not None and isinstance(value, numpy.generic):
        item = value.item()
        return each("numpy", str(value)) if isinstance(item, numpy.generic) else _bytes(item)
    if numpy is not None and kind is numpy.ndarray:
        items = value.tolist() if value.dtype.hasobject else value.tobytes()
        return each("array", str(value.dtype), value.shape, items)
    if pandas is not None and isinstance(value, (pandas.DataFrame, pandas.Series)):
        columns = value.items() if value.ndim == 2 else [(value.name, value)]
        data = [(name, str(column.dtype), column.tolist()) for name, column in columns]
        return each("frame", value.ndim, value.index.names[:], value.index.tolist(), data)
    if is_state and _is_named(value):
        return each("name", value.__module__, value.__qualname__)
    return _tagged("object", [_bytes(_state(value), True)])


def _is_named(value: Any) -> bool:
    """Whether its name says all about it, unlike that of a lambda or of a bound method."""
    if not isinstance(value, (type, FunctionType, BuiltinFunctionType)):
        return False
    owner = getattr(value, "__self__", None)
    return "<" not in value.__qualname__ and (owner is None or isinstance(owner, (type, type(sys))))


def _state(value: Any) -> Any:
    """Two objects that Python compares by their addresses are never the same request, nor known in another process."""
    try:
        if has_value(type(value)) and not callable(value):
            made = value.__reduce_ex__(2)
            return made if isinstance(made, str) else [*made[:3], *(list(items or ()) for items in made[3:5])]
    except TypeError:  # pickle can't write it
        pass
    raise TypeError(
        f"a value of type {type(value).__name__} can't identify a request, since nothing says which others equal it: "
        "pass its id, or other text that says all that matters"
    )


def has_value(kind: type) -> bool:
    """Whether ``==`` compares such objects by their content."""
    return getattr(kind, "__eq__", None) is not object.__eq__


def _tagged(tag: str, items: Iterable[bytes]) -> bytes:
    return b"\xff%s:%s" % (tag.encode(), join(items))
