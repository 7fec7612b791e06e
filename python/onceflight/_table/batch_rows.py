"""Detects a batch function that returns a database's rows in the database's order, as from ``WHERE id IN``.

Such rows have the keys in one of their columns, but at other positions. The rows are not reordered, because a correct
list can look the same, as when two cities are each other's nearest neighbour.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date
from typing import Any
from uuid import UUID

from .._values.attributes import stored_attributes

KEY_TYPES = frozenset((int, str, UUID, date))
LARGE_NUMBER = 10_000
"""Smaller numbers, such as counts, can equal the keys by chance. They count only in a column that looks like an ID."""
ID_SUFFIXES = ("id", "pk")
DRIVER_ROWS = ("Row", "RowMapping", "Record", "DictRow")
"""The row classes of sqlite3, SQLAlchemy, asyncpg and psycopg2 that are neither tuples nor dicts."""


def check_rows(keys: list[Any], rows: list[Any]) -> None:
    """Raises ``ValueError`` if a column has the keys in another order, and no column has them in their own."""
    first_row = _fields(rows[0]) if len(keys) > 1 else {}
    key_columns = _key_columns(keys) if first_row else []
    texts = {text for column in key_columns for text in column}
    names = [name for name, value in first_row.items() if type(value) in KEY_TYPES and str(value) in texts]
    if not names:
        return
    fields = [_fields(row) for row in rows]
    columns = {name: [str(row.get(name)) for row in fields] for name in names}
    if any(column in key_columns for column in columns.values()):
        return
    for name, column in columns.items():
        if _may_be_id(name, first_row[name]) and set(column) in map(set, key_columns):
            raise ValueError(
                f"the function's rows have the keys in their field {name!r}, but in another order, so none is cached: "
                "return a dict from each key to its result"
            )


def _key_columns(keys: list[Any]) -> list[list[str]]:
    """Returns the keys, or each part of keys such as ``("user", 7)``. They are compared as text, because an ID from a
    URL is text where the database has a number.
    """
    columns = zip(*keys) if all(type(key) is tuple for key in keys) else [keys]
    texts = [list(map(str, column)) for column in columns if KEY_TYPES.issuperset(map(type, column))]
    return [column for column in texts if len(set(column)) > 1]


def _may_be_id(name: object, value: object) -> bool:
    if not isinstance(value, int) or value >= LARGE_NUMBER:
        return True
    return name == 0 or str(name).lower().endswith(ID_SUFFIXES)


def _fields(row: Any) -> Mapping[Any, Any]:
    """Returns the fields of a row by name or position. A plain list is no row, and neither is a tuple of one value."""
    if isinstance(row, dict):
        return row
    if not isinstance(row, tuple) and not (type(row).__name__ in DRIVER_ROWS and hasattr(type(row), "__len__")):
        return stored_attributes(row)
    if isinstance(row, Mapping):
        return row
    values = list(row) if len(row) > 1 else []
    names = row.keys() if hasattr(type(row), "keys") else getattr(row, "_fields", ())
    return {**dict(enumerate(values)), **dict(zip(names, values))}
