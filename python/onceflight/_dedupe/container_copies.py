"""Copies of the lists and dicts that are passed to a background generator whose items will be cached.

The caller may change a list while it reads the stream, and the cached items must not depend on that. Unlike a refresh,
however, the generator runs for this very caller, who may rely on its effects. Other objects, such as a client inside a
dataclass, are therefore not copied, and whatever the generator writes into a copy is passed on when it ends.
"""

from __future__ import annotations

from operator import is_not
from typing import Any, NamedTuple


class _Copied(NamedTuple):
    original: Any
    original_contents: list[Any]
    copy: Any
    copy_contents: list[Any]


class ContainerCopies:
    def __init__(self) -> None:
        self._copied: dict[int, _Copied] = {}  # The key is the address of the original.

    def copy(self, value: Any) -> Any:
        """Copies nested lists and dicts, and returns any other value as it is."""
        kind = type(value)
        if kind is not list and kind is not dict:
            return value
        if known := self._copied.get(id(value)):
            return known.copy
        copy = value.copy()
        copied = self._copied[id(value)] = _Copied(value, _contents(copy), copy, [])
        for position, item in enumerate(copy) if kind is list else copy.items():
            copy[position] = self.copy(item)
        copied.copy_contents.extend(_contents(copy))
        return copy

    def write_back(self) -> None:
        """Applies the changes of each copy to its original, unless the caller has changed that original too."""
        originals = {id(copied.copy): copied.original for copied in self._copied.values()}
        for original, original_contents, copy, copy_contents in self._copied.values():
            if not _has_changed(copy, copy_contents) or _has_changed(original, original_contents):
                continue
            if type(copy) is list:
                original[:] = [originals.get(id(item), item) for item in copy]
                continue
            for key in original.keys() - copy.keys():
                original.pop(key, None)
            original.update({key: originals.get(id(item), item) for key, item in copy.items()})


def _contents(container: Any) -> list[Any]:
    return [*container] if type(container) is list else [*container, *container.values()]


def _has_changed(container: Any, earlier_contents: list[Any]) -> bool:
    contents = _contents(container)
    return len(contents) != len(earlier_contents) or any(map(is_not, contents, earlier_contents))
