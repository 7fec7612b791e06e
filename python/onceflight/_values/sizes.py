"""Estimates how much memory a result keeps alive.

A result includes all values that it refers to, at any depth, and a view includes the memory behind it. An object that
is compared by identity, such as a client or a logger, may refer, indirectly, to everything in the program. Such an
object counts only if the result owns it: either all references to it come from within the result, or it refers back to
a part of the result, as a tree node refers to its parent.

Results may share large *blocks* of memory, for example if each result is a row of the same array. A table counts each
block only once.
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

BLOCK = 4096  # Objects of at least this many bytes are counted once for all results.
# A dict's keys are counted only if there are more than this many. The keys of a smaller dict are usually field names
# that all results share.
MAX_SHARED_KEYS = 32
MAX_NEIGHBOURS = 200  # The number of neighbouring objects that are searched for references back to an object.
ATOMS = frozenset((bool, bytearray, bytes, complex, float, int, str, type(None)))
CONTAINERS = frozenset((dict, frozenset, list, set, tuple))
CODE_TYPES = (type, ModuleType, FunctionType, BuiltinFunctionType, MethodType, CodeType, FrameType)

Blocks = Dict[int, int]
"""Sizes by address."""
NO_BLOCKS: Blocks = {}  # All small results share this dict, so it must not be mutated.


def size_of(value: Any, limit: float = float("inf"), objects: bool = True, views: bool = True) -> Tuple[int, Blocks]:
    """Returns the total size of the small parts, and the large blocks. Stops once their sum exceeds ``limit``.

    ``objects`` includes inner objects that are compared by identity, and ``views`` includes the memory behind views.
    """
    if type(value) in ATOMS:
        size = getsizeof(value)
        return (size, NO_BLOCKS) if size < BLOCK else (0, {id(value): size})
    if size := _size_of_small(value):
        return size, NO_BLOCKS
    walk = _Walk(objects, views)
    level = [value]
    while level and walk.total <= limit:
        level = walk.count(level) or walk.in_cycles()
    return walk.total - sum(walk.blocks.values()), walk.blocks


def _size_of_small(value: Any) -> int:
    """The fast path for a few strings and numbers, for which a traversal would cost more than the rest of ``run``.
    Returns 0 for any other value.
    """
    parts = [value]
    for part in parts:  # The loop appends to the list.
        if type(part) in CONTAINERS and len(parts) + len(part) <= MAX_SHARED_KEYS:
            parts += gc.get_referents(part)
        elif type(part) not in ATOMS:
            return 0
    size = sum(map(getsizeof, parts))
    return size if size < BLOCK else 0


class _Walk:
    """A breadth-first traversal that groups objects by type, so that loops in C do most of the work."""

    def __init__(self, objects: bool, views: bool) -> None:
        self.total = 0
        self.blocks: Blocks = {}
        self._has_objects, self._has_views = objects, views
        # Counts the references from the result to objects that are compared by identity.
        self._references: Dict[int, int] = defaultdict(int)
        # The objects in `_references` that also have references that the traversal has not found yet.
        self._candidates: Dict[int, Any] = {}
        # A candidate is in this set if all its remaining references come from objects that it owns.
        self._owned: Set[int] = set()
        self._seen: Dict[int, Any] = {}  # The objects are kept alive here, so that their addresses are not reused.
        self._objects: Set[int] = set()  # The objects that have attributes.
        self._inner: List[Any] = []  # The next level of the traversal.

    def count(self, level: List[Any]) -> List[Any]:
        """Counts the objects of one level of the traversal, empties the list, and returns the next level."""
        addresses = list(map(id, level))
        found = dict(zip(addresses, level))
        occurrences: Dict[int, int] = {}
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
                    occurrences = occurrences or Counter(addresses)
                    parts = self._select_owned(parts, occurrences) if self._has_objects else []
                self._seen.update(zip(map(id, parts), parts))
                count(self, parts)
            except Exception:  # User classes may raise, but the work is done and its caller must get the result.
                continue
        return self._inner

    def _select_owned(self, parts: List[Any], occurrences: Dict[int, int]) -> List[Any]:
        self._candidates.update(zip(map(id, parts), parts))
        probe = object()
        # The probe is held in the same way as each part is held by ``found``, ``_candidates`` and ``parts``. Its
        # reference count is therefore the number of references that the traversal itself adds.
        holders = {0: probe}, {0: probe}, [probe]
        del probe
        own_references = next(map(getrefcount, holders[2]))
        own = []
        for part, count in zip(parts, list(map(getrefcount, parts))):
            address = id(part)
            self._references[address] += occurrences[address]
            if count - own_references <= self._references[address] or address in self._owned or self._refers_back(part):
                own.append(self._candidates.pop(address))
        return own

    def in_cycles(self) -> List[Any]:
        """Returns the candidates that are kept alive only by the result and by reference cycles, such as the root of a
        nested tree.

        As in Python's garbage collector, the rest of the program *holds* an object if the object has a reference that
        the search hasn't found, or if a held object refers to it.
        """
        if not self._candidates:
            return []
        roots, nearby, self._candidates = list(self._candidates), self._candidates, {}
        edges = self._search(nearby)
        found = Counter(chain.from_iterable(edges.values()))
        nearby[0] = object()
        counts = dict(zip(nearby, map(getrefcount, nearby.values())))
        held = [each for each in nearby if counts[each] - counts[0] > found[each] + self._references.get(each, 0)]
        for address in held:  # The loop appends to the list.
            held += edges.pop(address, ())
        owned = nearby.keys() - held
        self._owned |= owned
        return [nearby[address] for address in roots if address in owned]

    def _search(self, nearby: Dict[int, Any]) -> Dict[int, List[int]]:
        """Adds the neighbours of these objects to ``nearby``. Returns the referents of each object."""
        edges: Dict[int, List[int]] = {}
        parts, budget = list(nearby.values()), MAX_NEIGHBOURS * len(nearby)
        for part in parts:  # The loop appends to the list.
            if type(part) in CONTAINERS and len(part) > budget:
                continue
            inner = list(filter(gc.is_tracked, gc.get_referents(part)))
            edges[id(part)] = list(map(id, inner))
            for each in inner:
                if id(each) not in nearby and id(each) not in self._seen and not issubclass(type(each), CODE_TYPES):
                    nearby[id(each)] = each
                    parts.append(each)
            if (budget := budget - 1) <= 0:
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
        keys = chain.from_iterable(dict.keys(part) for part in parts if dict.__len__(part) > MAX_SHARED_KEYS)
        self._inner += filter(str.__instancecheck__, keys)  # ``get_referents`` has returned all other keys.

    def objects(self, parts: List[Any], size: Callable[[Any], int] = getsizeof) -> None:
        self._objects.update(map(id, parts))
        self._add(map(id, parts), map(size, parts))
        inner = gc.get_referents(*parts)
        if parts and type(parts[0]).__dictoffset__ and dict not in map(type, inner):
            self.total += 8 * len(inner) + 16 * len(parts)  # Since Python 3.11, attributes are stored in an array.
        self._inner += inner

    def frames(self, parts: List[Any]) -> None:
        """Counts pandas objects. Their ``__sizeof__`` is ignored, because it reports only the visible data and not all
        memory that is kept alive.
        """
        self.objects(parts, object.__sizeof__)

    def views(self, parts: List[memoryview]) -> None:
        self.leaves(parts)
        if self._has_views:
            self._inner += (part.obj for part in parts)

    def arrays(self, parts: List[Any]) -> None:
        self.leaves(parts)  # This includes the data if the array owns it.
        for array in parts:
            base = array.base
            is_in_base = self._has_views and isinstance(base, sys.modules["numpy"].ndarray) and base.dtype.kind == "O"
            if array.dtype.kind == "O" and not is_in_base:  # Each reference must count only once.
                self._inner += array.flat
            if base is None or isinstance(base, mmap) or not self._has_views:
                continue
            if isinstance(base, (sys.modules["numpy"].ndarray, bytes, bytearray, memoryview)):
                self._inner.append(base)
            else:  # The base belongs to another library, which may not report its size.
                self._add([id(array) + 1], [array.nbytes])

    def columns(self, parts: List[Any]) -> None:
        """Counts Arrow arrays, in which pandas stores text. A slice retains the buffers of the whole array."""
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
    """Returns the method that counts this type, and whether its instances count even if they are shared."""
    libraries = {(str(base.__module__).partition(".")[0], base.__name__) for base in kind.__mro__}
    if issubclass(kind, CODE_TYPES):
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
    if not isinstance(kind.__sizeof__, MethodDescriptorType):  # The class reports its own size.
        return _Walk.leaves, has_value(kind)
    if issubclass(kind, dict):
        return _Walk.dicts, True
    if kind in CONTAINERS:
        return _Walk.containers, True
    return _Walk.objects, has_value(kind)
