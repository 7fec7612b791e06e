"""A table is pickled as its URL and its options. Each process opens it once, however many tasks bring it along."""

from __future__ import annotations

import importlib
import os
import pickle
from types import ModuleType
from typing import TYPE_CHECKING, Any, Dict, Optional, Tuple, Type

from ._values.classes import main_script, note_sender

if TYPE_CHECKING:
    from .table import Table

_arrived: Dict[bytes, Table] = {}  # they stay: a worker drops its arguments after each task


def anchored(url: str) -> str:
    """A worker may have another working directory."""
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
    """It doesn't connect yet: an error while a task is unpickled would end the worker, and never reach the caller."""
    if sender is not None and sender != (os.getpid(), main_script()):
        note_sender(sender[1])
    try:
        written = pickle.dumps(serializer)
    except Exception:  # only cloudpickle can write it, so nothing tells whether it has arrived before
        written = b""
    key = repr((kind, url, options)).encode() + written
    table = _arrived.get(key)
    if table is None or table._closed:
        table = kind.__new__(kind)
        table._checks_store = False
        is_module = isinstance(serializer, str)
        kind.__init__(
            table, url, serializer=importlib.import_module(serializer) if is_module else serializer, **options
        )
        if written:
            _arrived[key] = table
    return table
