"""How much memory a result keeps alive.

A result counts with all values that it refers to, however deep, and a view with the memory behind it. An object that
has no value, such as a client or a logger, may lead to the whole program. It counts only if it belongs to the result:
all references to it come from within the result, or it refers back to a part of the result, as a node of a tree does.

Results may share large blocks, such as the batch of which each is a row. A table counts each block once.
"""

from __future__ import annotations

import gc
import sys
from collections import Counter, defaultdict
from functools import lru_cache
from itertools import chain
from mmap import mmap
from sys import getrefcount, getsizeof
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MethodDescriptorType, MethodType, ModuleType
from typing import Any, Callable, Dict, Hashable, Iterable, List, Set, Tuple, cast

from .names import has_value

BLOCK = 4096  # bytes from which on it pays to count an object once for all results
NAMES = 32  # a dict with more keys has keys of its own; fewer are usually names that all results share
NEAR = 200  # objects around one that are searched for references back to it
ATOMS = frozenset((bool, bytearray, bytes, complex, float, int, str, type(None)))
CONTAINERS = frozenset((dict, frozenset, list, set, tuple))
PROGRAM = (type, ModuleType, FunctionType, BuiltinFunctionType, MethodType, CodeType, FrameType)

Blocks = Dict[int, int]
"""Sizes by address."""
NO_BLOCKS: Blocks = {}  # one for all small results; nobody changes it


def size_of(value: Any, most: float = float("inf"), objects: bool = True, views: bool = True) -> Tuple[int, Blocks]:
    """Returns the bytes of the small parts, and the large ones. It stops once they are more than ``most``.

    ``objects``: whether inner objects that have no value count. ``views``: whether the memory behind views does.
    """
    if type(value) in ATOMS:
        size = getsizeof(value)
        return (size, NO_BLOCKS) if size < BLOCK else (0, {id(value): size})
    if size := _size_of_few(value):
        return size, NO_BLOCKS
    walk = _Walk(objects, views)
    level = [value]
    while level and walk.total <= most:
        level = walk.count(level) or walk.in_cycles()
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

    def __init__(self, objects: bool, views: bool) -> None:
        self.total = 0
        self.blocks: Blocks = {}
        self._has_objects, self._has_views = objects, views
        self._references: Dict[int, int] = defaultdict(int)  # from within the result, to objects without a value
        self._doubtful: Dict[int, Any] = {}  # such objects that have more references, so far
        self._owned: Set[int] = set()  # and those whose other references are their own
        self._seen: Dict[int, Any] = {}  # holds them, so that no address is used twice
        self._objects: Set[int] = set()  # those that have attributes
        self._inner: List[Any] = []  # the next level

    def count(self, level: List[Any]) -> List[Any]:
        """Empties the level, and returns the next one."""
        addresses = list(map(id, level))
        found = dict(zip(addresses, level))
        times: Dict[int, int] = {}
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
                    times = times or Counter(addresses)
                    parts = self._own(parts, times) if self._has_objects else []
                self._seen.update(zip(map(id, parts), parts))
                count(self, parts)
            except Exception:  # of the program's own classes. The work is done, and its caller gets the result
                continue
        return self._inner

    def _own(self, parts: List[Any], times: Dict[int, int]) -> List[Any]:
        self._doubtful.update(zip(map(id, parts), parts))
        alone = object()
        holders = {0: alone}, {0: alone}, [alone]  # as for a part: ``found``, ``_doubtful`` and ``parts``
        del alone
        ours = next(map(getrefcount, holders[2]))
        own = []
        for part, count in zip(parts, list(map(getrefcount, parts))):
            address = id(part)
            self._references[address] += times[address]
            if count - ours <= self._references[address] or address in self._owned or self._refers_back(part):
                own.append(self._doubtful.pop(address))
        return own

    def in_cycles(self) -> List[Any]:
        """Returns the doubtful objects that the program doesn't hold, such as the root of an inner tree.

        As in Python's collector, an object is held if it has a reference that wasn't found, or a held one refers to it.
        """
        if not self._doubtful:
            return []
        roots, near, self._doubtful = list(self._doubtful), self._doubtful, {}
        edges = self._search(near)
        found = Counter(chain.from_iterable(edges.values()))
        near[0] = object()
        counts = dict(zip(near, map(getrefcount, near.values())))
        held = [each for each in near if counts[each] - counts[0] > found[each] + self._references.get(each, 0)]
        for address in held:  # grows
            held += edges.pop(address, ())
        owned = near.keys() - held
        self._owned |= owned
        return [near[address] for address in roots if address in owned]

    def _search(self, near: Dict[int, Any]) -> Dict[int, List[int]]:
        """Adds the objects around these. Returns what each refers to."""
        edges: Dict[int, List[int]] = {}
        parts, left = list(near.values()), NEAR * len(near)
        for part in parts:  # grows
            if type(part) in CONTAINERS and len(part) > left:
                continue
            inner = list(filter(gc.is_tracked, gc.get_referents(part)))
            edges[id(part)] = list(map(id, inner))
            for each in inner:
                if id(each) not in near and id(each) not in self._seen and not issubclass(type(each), PROGRAM):
                    near[id(each)] = each
                    parts.append(each)
            if (left := left - 1) <= 0:
                break
        return edges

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
        keys = chain.from_iterable(dict.keys(part) for part in parts if dict.__len__(part) > NAMES)
        self._inner += filter(str.__instancecheck__, keys)  # the collector has named all others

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
        if self._has_views:
            self._inner += (part.obj for part in parts)

    def arrays(self, parts: List[Any]) -> None:
        self.leaves(parts)  # with its items, if they are its own
        for array in parts:
            base = array.base
            is_in_base = self._has_views and isinstance(base, sys.modules["numpy"].ndarray) and base.dtype.kind == "O"
            if array.dtype.kind == "O" and not is_in_base:  # each reference counts once
                self._inner += array.flat
            if base is None or isinstance(base, mmap) or not self._has_views:
                continue
            if isinstance(base, (sys.modules["numpy"].ndarray, bytes, bytearray, memoryview)):
                self._inner.append(base)
            else:  # of another library, which may not say its size
                self._add([id(array) + 1], [array.nbytes])

    def columns(self, parts: List[Any]) -> None:
        """Arrow's, in which pandas keeps text. A slice has the buffers of the whole."""
        for part in parts:
            for column in getattr(part, "columns", [part]):
                chunks = getattr(column, "chunks", [column]) if self._has_views else ()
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
