"""The items of a stream, and the position of each reader. The stream's lock guards them."""

from __future__ import annotations

from typing import Any, Dict, List, Tuple

MISSING: Any = object()
"""Returned for an item that has been evicted, or hasn't been produced yet."""


class Buffer:
    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.count = 0
        """The number of items so far, including evicted ones."""
        self.cursors: Dict[object, int] = {}
        """The index of each reader's next item. Only the buffer changes it."""
        self._items: Dict[int, Tuple[Any, int]] = {}  # Each item is paired with its size.
        self._first = 0
        self._size = 0

    def add_reader(self, reader: object) -> None:
        self.cursors[reader] = 0

    def remove_reader(self, reader: object) -> None:
        self.cursors.pop(reader, None)

    def append(self, item: Any, size: int) -> bool:
        """Adds an item, and returns whether the buffer now exceeds ``max_bytes``."""
        self._items[self.count] = item, size
        self.count += 1
        self._size += size
        return self._size > self.max_bytes

    def take(self, reader: object) -> Any:
        """Returns the reader's next item and advances its cursor, or returns ``MISSING``."""
        cursor = self.cursors[reader]
        entry = self._items.get(cursor)
        if entry is None:
            return MISSING
        self.cursors[reader] = cursor + 1
        return entry[0]

    def has_fallen_behind(self, reader: object) -> bool:
        """Returns whether the reader's next item has been evicted."""
        return self.cursors[reader] < self._first

    def evict(self) -> List[object]:
        """Removes and returns the items that all readers have read, and then the oldest items until about ``max_bytes``
        remain. An item that no reader has read is never removed.
        """
        evicted: List[object] = []
        cursors = list(self.cursors.copy().values()) or [self.count]
        while self._first < max(cursors):
            oldest_size = self._items[self._first][1]
            if self._first >= min(cursors) and self._size - oldest_size <= self.max_bytes:
                break
            evicted.append(self._items.pop(self._first))
            self._first += 1
            self._size -= oldest_size
        return evicted
