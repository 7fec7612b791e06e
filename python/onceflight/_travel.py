"""Pickle support for tables. Existing pickles refer to ``unpack`` in this module, so the function and the module must
not be renamed.

A table is pickled as its URL and options. Each process opens the table only once, even if it unpickles the table for
many tasks.
"""

from __future__ import annotations

import importlib
import os
import pickle
from types import ModuleType
from typing import TYPE_CHECKING, Any, Dict, Optional, Tuple, Type

from ._values.classes import main_script, note_sender

if TYPE_CHECKING:
    from .table import Table

_unpickled: Dict[bytes, Table] = {}  # The references are strong, because a worker drops its arguments after each task.


def absolute_url(url: str) -> str:
    """Makes an SQLite path absolute, because a worker may have another working directory."""
    path = url[len("sqlite:") :]
    if not url.startswith("sqlite:") or path.startswith(("/", ":", "file:")):
        return url
    return f"sqlite:{os.path.join(os.getcwd(), path)}"


def pack(table: Table, kind: Type[Table], url: str, options: Dict[str, Any]) -> Tuple[Any, ...]:
    if not table._durable:
        raise TypeError(
            "a table in memory can't be sent to another process, which wouldn't share its results: give the table the "
            "URL of a store, such as Table('sqlite:once.db')"
        )
    if "__init__" in {name for base in type(table).__mro__[: -len(kind.__mro__)] for name in vars(base)}:
        raise TypeError(f"{type(table).__name__} has its own __init__: give it a __reduce__, too")
    serializer: Any = table._serializer
    return unpack, (
        type(table),
        url,
        options,
        serializer.__name__ if isinstance(serializer, ModuleType) else serializer,
        (os.getpid(), main_script()),
    )


def unpack(
    kind: Type[Table], url: str, options: Dict[str, Any], serializer: Any, sender: Optional[Tuple[int, str]] = None
) -> Table:
    """Rebuilds a table without connecting, because an error during unpickling would kill the worker without reaching
    the caller.
    """
    if sender is not None and sender != (os.getpid(), main_script()):
        note_sender(sender[1])
    try:
        pickled_serializer = pickle.dumps(serializer)
    except Exception:  # Only cloudpickle can write this serializer, so the table cannot be identified and reused.
        pickled_serializer = b""
    key = repr((kind, url, options)).encode() + pickled_serializer
    table = _unpickled.get(key)
    if table is None or table._closed:
        table = kind.__new__(kind)
        table._checks_store = False
        is_module = isinstance(serializer, str)
        kind.__init__(
            table, url, serializer=importlib.import_module(serializer) if is_module else serializer, **options
        )
        if pickled_serializer:
            _unpickled[key] = table
    return table
