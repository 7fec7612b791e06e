"""How much memory a result keeps alive.

A result counts with all values that it refers to, however deep, and a view with the memory behind it. An object that
has no value, such as a client or a logger, may lead to the whole program. It counts only if it belongs to the result:
nothing else refers to it, or it refers back to a part of the result, as a node of a tree does.

Results may share large blocks, such as the batch of which each is a row. A table counts each block once.
"""

from __future__ import annotations

import gc
import sys
from collections import defaultdict
from functools import lru_cache
from itertools import chain
from mmap import mmap
from sys import getrefcount, getsizeof
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MethodDescriptorType, MethodType, ModuleType
from typing import Any, Callable, Dict, Hashable, Iterable, List, Set, Tuple, cast

from ._names import has_value

BLOCK = 4096  # bytes from which on it pays to count an object once for all results
NAMES = 32  # a dict with more keys has keys of its own; fewer are usually names that all results share
ATOMS = frozenset((bool, bytearray, bytes, complex, float, int, str, type(None)))
CONTAINERS = frozenset((dict, frozenset, list, set, tuple))
PROGRAM = (type, ModuleType, FunctionType, BuiltinFunctionType, MethodType, CodeType, FrameType)

Blocks = Dict[int, int]
"""Sizes by address."""
NO_BLOCKS: Blocks = {}  # one for all small results; nobody changes it


def size_of(value: Any, most: float = float("inf"), is_deep: bool = True) -> Tuple[int, Blocks]:
    """Returns the bytes of the small parts, and the large ones. It stops once they are more than ``most``.

    Without ``is_deep``, the memory behind views doesn't count, nor do inner objects that have no value.
    """
    if type(value) in ATOMS:
        size = getsizeof(value)
        return (size, NO_BLOCKS) if size < BLOCK else (0, {id(value): size})
    if size := _size_of_few(value):
        return size, NO_BLOCKS
    walk = _Walk(is_deep)
    level = [value]
    while level and walk.total <= most:
        level = walk.count(level)
    return walk.total - sum(walk.blocks.values()), walk.blocks


def _size_of_few(value: Any) -> int:
    """Most results are a few texts and numbers, for which a walk takes longer than their call. 0: it is no such one."""
    parts = [value]
    for part in parts:  # grows
        if type(part) in CONTAINERS and len(parts) + len(part) <= NAMES:
            parts += gc.get_referents(part)
        elif type(part) not in ATOMS:
            return 0
    size = sum(map(getsizeof, parts))
    return size if size < BLOCK else 0


class _Walk:
    """Level by level and type by type, so that loops in C do most of the work."""

    def __init__(self, is_deep: bool) -> None:
        self.total = 0
        self.blocks: Blocks = {}
        self._is_deep = is_deep
        self._seen: Dict[int, Any] = {}  # holds them, so that no address is used twice
        self._objects: Set[int] = set()  # those that have attributes
        self._inner: List[Any] = []  # the next level

    def count(self, level: List[Any]) -> List[Any]:
        """Empties the level, and returns the next one."""
        found = dict(zip(map(id, level), level))
        level.clear()
        is_first, self._inner = not self._seen, []
        kinds: Dict[int, List[Any]] = defaultdict(list)
        for address in found:
            if address not in self._seen:
                kinds[id(type(found[address]))].append(found[address])
        for parts in kinds.values():
            try:
                count, is_value = _rule_of(cast(Hashable, type(parts[0])))
                if not is_value and not is_first:
                    parts = self._own(parts) if self._is_deep else []
                self._seen.update(zip(map(id, parts), parts))
                count(self, parts)
            except Exception:  # of the program's own classes. The work is done, and its caller gets the result
                continue
        return self._inner

    def _own(self, parts: List[Any]) -> List[Any]:
        alone = object()
        holders = [alone], {0: alone}, [alone]  # as for a part: its owner, ``found`` and ``parts``
        del alone
        least = next(map(getrefcount, holders[2]))
        counts = list(map(getrefcount, parts))
        return [part for part, count in zip(parts, counts) if count <= least or self._refers_back(part)]

    def _refers_back(self, part: Any) -> bool:
        inner = gc.get_referents(part)
        attributes = gc.get_referents(*(each for each in inner if type(each) is dict))
        return not self._objects.isdisjoint(map(id, chain(inner, attributes)))

    def _add(self, addresses: Iterable[int], sizes: Iterable[int]) -> None:
        sizes = list(sizes)
        self.total += sum(sizes)
        if max(sizes, default=0) >= BLOCK:
            self.blocks.update((address, size) for address, size in zip(addresses, sizes) if size >= BLOCK)

    def nothing(self, parts: List[Any]) -> None:
        pass

    def leaves(self, parts: List[Any]) -> None:
        self._add(map(id, parts), map(getsizeof, parts))

    def containers(self, parts: List[Any]) -> None:
        self.leaves(parts)
        self._inner += gc.get_referents(*parts)

    def dicts(self, parts: List[Any]) -> None:
        self.containers(parts)
        self._inner += chain.from_iterable(dict.keys(part) for part in parts if dict.__len__(part) > NAMES)

    def objects(self, parts: List[Any], size: Callable[[Any], int] = getsizeof) -> None:
        self._objects.update(map(id, parts))
        self._add(map(id, parts), map(size, parts))
        inner = gc.get_referents(*parts)
        if parts and type(parts[0]).__dictoffset__ and dict not in map(type, inner):
            self.total += 8 * len(inner) + 16 * len(parts)  # from Python 3.11 on, attributes have an array
        self._inner += inner

    def frames(self, parts: List[Any]) -> None:
        """pandas says what a frame shows, and not what it keeps alive."""
        self.objects(parts, object.__sizeof__)

    def views(self, parts: List[memoryview]) -> None:
        self.leaves(parts)
        if self._is_deep:
            self._inner += (part.obj for part in parts)

    def arrays(self, parts: List[Any]) -> None:
        self.leaves(parts)  # with its items, if they are its own
        for array in parts:
            if array.dtype.kind == "O":
                self._inner += array.flat
            base = array.base
            if base is None or isinstance(base, mmap) or not self._is_deep:
                continue
            if isinstance(base, (sys.modules["numpy"].ndarray, bytes, bytearray, memoryview)):
                self._inner.append(base)
            else:  # of another library, which may not say its size
                self._add([id(array) + 1], [array.nbytes])

    def columns(self, parts: List[Any]) -> None:
        """Arrow's, in which pandas keeps text. A slice has the buffers of the whole."""
        for part in parts:
            for column in getattr(part, "columns", [part]):
                chunks = getattr(column, "chunks", [column]) if self._is_deep else ()
                for buffer in filter(None, chain.from_iterable(chunk.buffers() for chunk in chunks)):
                    if buffer.address not in self.blocks:
                        self._add([buffer.address], [buffer.size])

    def estimates(self, parts: List[Any]) -> None:
        self._add(map(id, parts), (int(part.estimated_size()) for part in parts))


@lru_cache(maxsize=1024)
def _rule_of(kind: Any) -> Tuple[Callable[[_Walk, List[Any]], None], bool]:
    """How such objects are counted, and whether they count though others refer to them."""
    libraries = {(str(base.__module__).partition(".")[0], base.__name__) for base in kind.__mro__}
    if issubclass(kind, PROGRAM):
        return _Walk.nothing, True
    if kind in ATOMS:
        return _Walk.leaves, True
    if kind is memoryview:
        return _Walk.views, True
    if ("numpy", "ndarray") in libraries:
        return _Walk.arrays, True
    if any(library == "pandas" for library, _ in libraries):
        return _Walk.frames, True
    if libraries & {("pyarrow", name) for name in ("Array", "ChunkedArray", "RecordBatch", "Table")}:
        return _Walk.columns, True
    if libraries & {("polars", "DataFrame"), ("polars", "Series")}:
        return _Walk.estimates, True
    if not isinstance(kind.__sizeof__, MethodDescriptorType):  # its class knows best
        return _Walk.leaves, has_value(kind)
    if issubclass(kind, dict):
        return _Walk.dicts, True
    if kind in CONTAINERS:
        return _Walk.containers, True
    return _Walk.objects, has_value(kind)
