"""Python's part of ``max_completed_bytes``: it weighs the results, and counts the memory that they may share.

The library enforces the limit on the weights. A large object, or *block*, may belong to several results, so it is in
no weight. It counts once here, from its first result until its last, and ``Objects`` makes room for it.
"""

from __future__ import annotations

import logging
import threading
from math import inf
from typing import Any

from .._values.sizes import ATOMS, BLOCK, NO_BLOCKS, Blocks, size_of
from .._values.weigher import Weigher

MAX_COMPLETED_BYTES = 1 << 28
"""The library's default."""
OVERHEAD = 350
"""The bytes of a result's place in ``Objects.kept``, and of its entry and response in the library."""
ENTRY_SIZE = 16
"""The library adds this to a weight, together with the lengths of the key and the fingerprint."""
MODEL_FRACTION = 16
"""A result that takes more than this fraction of the default limit may refer to a model."""


class ByteLimit:
    def __init__(self, max_bytes: int | None, weigher: Weigher | None) -> None:
        self.lock = threading.RLock()  # It is reentrant because a finalizer may use the table.
        self.max_bytes = MAX_COMPLETED_BYTES if max_bytes is None else max_bytes
        self.block_bytes = 0
        self._is_default = max_bytes is None
        self._weigher = weigher
        self._has_warned = False
        self._sizes: Blocks = {}
        self._users: dict[int, int] = {}  # By address, this has the number of results that contain the block.
        self._blocks_by_handle: dict[int, Blocks] = {}

    def measure(self, key: bytes, value: Any) -> tuple[int, Blocks]:
        """Returns a value's weight and its blocks. If they cannot fit together, the weight exceeds ``max_bytes``."""
        room = self.max_bytes - OVERHEAD - ENTRY_SIZE - len(key)
        blocks = NO_BLOCKS
        size = None if self._weigher is None else self._weigher.weigh(value)
        if size is None:
            size = value.__sizeof__() if type(value) in ATOMS else BLOCK
            if size >= BLOCK:
                size, blocks = self._traverse(value, room)
        if size > room or (blocks and size + sum(blocks.values()) > room):
            return self.max_bytes + 1, NO_BLOCKS
        return size + OVERHEAD, blocks

    def _traverse(self, value: Any, room: int) -> tuple[int, Blocks]:
        if not self._is_default:
            return size_of(value, self.max_bytes, inf)
        # Under a limit that nobody has set, models stay loaded, and so does a row of a large matrix.
        size, blocks = size_of(value, self.max_bytes, self.max_bytes // MODEL_FRACTION)
        if size + sum(blocks.values()) <= room:
            return size, blocks
        return size_of(value, self.max_bytes, 0, indirect=False)

    # In both loops, one step calls no function, so neither Ctrl-C nor a finalizer can leave it half done.

    def add_blocks(self, handle: int, blocks: Blocks) -> None:
        with self.lock:
            counted = self._blocks_by_handle.setdefault(handle, {})
            for address, size in blocks.items():
                if address not in self._users:
                    self._users[address] = 0
                    self._sizes[address] = size
                    self.block_bytes += size
                self._users[address] += 1
                counted[address] = size

    def remove_blocks(self, handle: int) -> None:
        if handle not in self._blocks_by_handle:
            return
        with self.lock:
            counted = self._blocks_by_handle.get(handle, NO_BLOCKS)
            for address in list(counted):
                if address not in counted:  # A finalizer has removed it.
                    continue
                del counted[address]
                self._users[address] -= 1
                if not self._users[address]:
                    self.block_bytes -= self._sizes[address]
                    del self._users[address], self._sizes[address]
            self._blocks_by_handle.pop(handle, None)

    def warn_of_large_result(self, value: Any) -> None:
        self._warn(f"a result of type {type(value).__name__} isn't kept: it takes")

    def warn_of_evictions(self) -> None:
        """A program that has set the limit expects evictions."""
        if self._is_default:
            self._warn("results are dropped before their time: together they take")

    def _warn(self, subject: str) -> None:
        if self.max_bytes and not self._has_warned:
            self._has_warned = True
            logging.getLogger("onceflight").warning(
                "%s more than the table's max_completed_bytes, %d. Raise that, or return less; of an array, return a "
                "copy and not a view",
                subject,
                self.max_bytes,
            )
