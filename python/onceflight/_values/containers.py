"""Encodes lists, tuples and dicts in the format of ``names``, without a function call for each number or text in them.

An *item* is a value's encoding, prefixed with its length. Items are built as Latin-1 text, in which one character
stands for one byte, because Python formats text faster than bytes. Many values of one type are encoded together, and
many rows of one shape are encoded column by column.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain, islice, repeat
from operator import add, countOf
from typing import Any, Callable

Encoder = Callable[[Any], bytes]

BULK = 8
"""From this many values on, it pays to check whether they all have one type."""

_SHORT = 128
"""The prefixes of shorter contents are computed in advance, because formatting a length is slow."""


class _Format:
    """Turns the content of a value of one type into an item."""

    def __init__(self, tag: str, repeats_length: bool = False) -> None:
        self.tag = tag
        self._repeats_length = repeats_length
        self.prefixes = [self.prefix(length) for length in range(_SHORT)]

    def prefix(self, length: int) -> str:
        header = f"{self.tag}{length}:" if self._repeats_length else self.tag
        return f"{len(header) + length}:{header}"

    def items_of(self, contents: Iterable[str]) -> list[str]:
        contents = list(contents)
        prefixes = self.prefixes
        try:
            return [prefixes[len(content)] + content for content in contents]
        except IndexError:
            return [self.prefix(len(content)) + content for content in contents]


_CONTAINERS = {kind: _Format(f"\xff{kind.__name__}:") for kind in (list, tuple, dict)}
_PAIR = _CONTAINERS[tuple]
_UNTAGGED = _Format("")
_INT = _Format("\xffint:")
_FLOAT = _Format("\xfffloat:", repeats_length=True)


def encode_container(value: Any, encode_other: Encoder) -> bytes:
    """Encodes a list, a tuple or a dict, but no subclass. ``encode_other`` gets the parts of other types."""
    return (_CONTAINERS[type(value)].tag + _content(value, encode_other)).encode("latin-1")


def _content(container: Any, encode_other: Encoder) -> str:
    if type(container) is not dict:
        return "".join(_items(container, encode_other))
    keys = _items(container, encode_other)
    values = _items(container.values(), encode_other)
    return "".join(_PAIR.items_of(sorted(map(add, keys, values))))


def _items(values: Collection[Any], encode_other: Encoder) -> list[str]:
    if len(values) >= BULK and (uniform := _uniform_items(values, encode_other)):
        return uniform
    items = []
    for value in values:
        kind = type(value)
        if kind is int:
            form = _INT
            content = f"{value}"
        elif kind is str and value.isascii():
            form = _UNTAGGED
            content = value
        elif kind is float:
            form = _FLOAT
            content = f"{value!r}"
        elif kind is list or kind is dict or kind is tuple:
            form = _CONTAINERS[kind]
            content = _content(value, encode_other)
        else:
            form = _UNTAGGED
            content = f"\xff{value}" if value is None or kind is bool else encode_other(value).decode("latin-1")
        length = len(content)
        items.append((form.prefixes[length] if length < _SHORT else form.prefix(length)) + content)
    return items


def _uniform_items(values: Collection[Any], encode_other: Encoder) -> list[str] | None:
    """Returns None unless the values have one type and, if they are containers, similar contents."""
    kind = type(next(iter(values)))
    if countOf(map(type, values), kind) < len(values):
        return None
    if kind is int:
        return _INT.items_of(map(repr, values))
    if kind is float:
        return _FLOAT.items_of(map(repr, values))
    if kind is str:
        return _UNTAGGED.items_of(values) if all(map(str.isascii, values)) else None
    if kind not in _CONTAINERS:
        return None
    widths = set(map(len, values))
    if len(widths) > 1:
        return None if kind is dict else _ragged_items(values, _CONTAINERS[kind], encode_other)
    if not 0 < widths.pop() < len(values):
        return None
    if kind is dict:
        columns = _dict_columns(values, encode_other)
    else:
        columns = [_items(column, encode_other) for column in zip(*values)]
    return _CONTAINERS[kind].items_of(map("".join, zip(*columns)))


def _ragged_items(rows: Collection[Any], form: _Format, encode_other: Encoder) -> list[str] | None:
    """Encodes rows of different lengths, unless they hold containers."""
    cells = list(chain.from_iterable(rows))
    if type(cells[0]) in _CONTAINERS:  # With a list that contains itself, each level would multiply the cells.
        return None
    items = _uniform_items(cells, encode_other)
    if items is None:
        return None
    return form.items_of(map("".join, map(islice, repeat(iter(items)), map(len, rows))))


def _dict_columns(rows: Collection[Any], encode_other: Encoder) -> list[list[str]]:
    """Returns the pairs of dicts that have the same size. The first column holds each dict's first sorted pair."""
    # Keys of other types can be equal although their encodings differ, as 1 and True are.
    has_text_keys = set(map(type, chain.from_iterable(rows))) == {str}
    if not has_text_keys or len(set(map(tuple, rows))) > 1:
        return [[_content(row, encode_other) for row in rows]]
    keys = _items(next(iter(rows)), encode_other)
    columns = []
    for key, values in sorted(zip(keys, zip(*map(dict.values, rows)))):
        items = _items(values, encode_other)
        prefixes = {length: _PAIR.prefix(len(key) + length) + key for length in set(map(len, items))}
        columns.append([prefixes[len(item)] + item for item in items])
    return columns
