"""Compares ``size_of``, which relies on reference counts, with a plain traversal that records every part."""

import gc
import json
import sys
import tracemalloc
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from random import Random

import pytest

from onceflight._values import sizes
from onceflight._values.sizes import BLOCK, MAX_BATCH, MAX_SHARED_KEYS, SAMPLE, size_of

SEEDS = range(300)
MB = 1_000_000

Pair = namedtuple("Pair", "first second")


@dataclass
class Value:
    content: object


class Settings(Value):
    """A result may share these with a client."""


class Node:
    def __init__(self, content, parent=None):
        self.content = content
        self.parent = parent


class Slots:
    __slots__ = ("content",)

    def __init__(self, content):
        self.content = content


class Client(Node):
    """The program holds each client, so no result owns one."""


def plain_size_of(value):
    seen, blocks, small = {}, {}, 0
    queue = [value]
    for part in queue:
        if id(part) in seen or part is None or isinstance(part, (bool, type, Client)):
            continue
        seen[id(part)] = part
        inner = [part.obj] if isinstance(part, memoryview) else gc.get_referents(part)
        queue += inner
        if isinstance(part, dict) and len(part) > MAX_SHARED_KEYS:
            queue += part.keys()
        if sys.getsizeof(part) >= BLOCK:
            blocks[id(part)] = sys.getsizeof(part)
        else:
            small += sys.getsizeof(part)
    classes = {type(part) for part in seen.values() if isinstance(part, (Value, Node))}
    for kind in classes:  # ``getsizeof`` omits the array of attributes.
        objects = [part for part in seen.values() if type(part) is kind]
        attributes = gc.get_referents(*objects)
        if dict not in map(type, attributes):
            small += 8 * len(attributes) + 16 * len(objects)
    return small, blocks


def total(value, *limits):
    size, blocks = size_of(value, *limits)
    return size + sum(blocks.values())


def slices(number):
    view = memoryview(bytes(number))
    return [view[start:] for start in range(number % 4)]


LEAVES = [
    *(int, float, str, bytes, bytearray, Decimal, date.fromordinal, slices),
    lambda number: (None, True, 7, "", (), Value)[number % 6],
    lambda number: "é€" * number,
    lambda number: 1 << number,
    lambda number: sys.intern(f"name{number % 5}"),
    lambda number: {str(number), frozenset([number])},
    lambda number: {f"key {index}": number for index in range(number % (2 * MAX_SHARED_KEYS))},
    lambda number: dict.fromkeys([number, *map(str, range(MAX_SHARED_KEYS))]),
    lambda number: Counter([*range(number % 2), *map(str, range(2 * MAX_SHARED_KEYS))]),
]
VALUES = [
    *(list, list, tuple, deque, Value),
    lambda parts: Pair(parts[0], parts[-1]),
    lambda parts: parts * SAMPLE,
    lambda parts: dict(enumerate(parts)),
    lambda parts: {f"field {index}": part for index, part in enumerate(parts)},
    lambda parts: OrderedDict(enumerate(parts)),
    lambda parts: defaultdict(list, enumerate(parts)),
]
OBJECTS = [Node, Slots, lambda parts: Node(parts[0], parts[-1])]


def random_graph(random, kinds, held=()):
    """Returns a graph in which some parts have one parent and others several, usually with cycles."""
    made = list(held)
    sharing = random.choice([0, 0.1, 0.4])

    def make(depth):
        if made and depth < 4 and random.random() < sharing:
            return random.choice(made)
        if random.randint(0, depth):
            part = random.choice(kinds)([make(depth - 1) for _ in range(random.randint(1, 4))])
        else:
            part = random.choice(LEAVES)(random.randint(1, 2 * BLOCK))
        made.append(part)
        return part

    root = make(4)
    for part in made[len(held) :]:
        if type(part) is list and random.random() < 0.5:
            part.append(random.choice(made))
    made.clear()  # The recursive closure outlives this call.
    return root


def random_result(seed):
    """Returns a result, and the objects that the rest of the program holds."""
    random = Random(seed)
    held = [Settings(random_graph(random, VALUES)) for _ in range(2)]
    held += [Client(bytes(BLOCK), settings) for settings in held]
    return random_graph(random, VALUES + OBJECTS * (seed % 3), held), held


def assert_equal_sizes(seed, result, held):
    assert size_of(result) == plain_size_of(result), f"seed {seed}"


def test_random_graphs():
    for seed in SEEDS:
        assert_equal_sizes(seed, *random_result(seed))


def test_random_graphs_of_another_thread():
    """Without the GIL, an object has separate reference counts for its own thread and for the others."""
    with ThreadPoolExecutor(4) as pool:
        for future in [pool.submit(assert_equal_sizes, seed, *random_result(seed)) for seed in SEEDS]:
            future.result()


def test_random_graphs_under_a_debugger():
    def read_variables(frame, event, argument):
        len(frame.f_locals)
        return read_variables

    previous = sys.gettrace()
    for seed in SEEDS[::5]:
        result, _held = random_result(seed)
        sys.settrace(read_variables)
        try:
            measured = size_of(result)
        finally:
            sys.settrace(previous)
        assert measured == plain_size_of(result), f"seed {seed}"


def test_limit_changes_only_the_size_of_a_result_that_exceeds_it():
    for seed in SEEDS[::3]:
        result, _held = random_result(seed)
        size = total(result)
        assert total(result, size) == size, f"seed {seed}"
        assert total(result, size // 2 - 1) >= size // 2, f"seed {seed}"
    assert MB < total([bytes(1000) for _ in range(5000)], MB) < 2 * MB


def test_model_that_shares_its_settings_with_the_result_does_not_count():
    settings = Value("small")
    model = Client(bytes(MB), settings)
    for result in ([model, settings], [settings, model], Node(model, [settings])):
        assert total(result) < BLOCK


def test_large_tree_that_refers_back_to_its_document_counts():
    document = Value([])
    document.content.append(Node([], document))
    document.content[0].content.extend(Node(bytes(100), document.content[0]) for _ in range(1000))
    assert_equal_sizes(None, [document], ())


def test_attribute_names_count_once_for_all_rows():
    class Row(Value):
        def __init__(self, names):
            for name in names:
                setattr(self, name, None)

    rows = list(map(Row, [[f"column {index} " * 20 for index in range(2 * MAX_SHARED_KEYS)]] * 50))
    assert_equal_sizes(None, rows, ())


def test_cycle_that_is_removed_during_the_measurement_is_not_counted_endlessly():
    class Remover(Value):
        def __sizeof__(self):
            result.clear()  # A follower can do this, because it gets the result before the leader measures it.
            return 0

    result = [Remover(None), [[[]]], Remover(None)]
    result[1][0][0].append(result[1])
    assert total(result, 2 * MB) < MB


ROWS = {
    "JSON": lambda text: {"tags": [text]},
    "wide dict": lambda text: dict.fromkeys(range(2 * MAX_SHARED_KEYS), text),
    "OrderedDict": lambda text: OrderedDict(name=text),
    "dataclass": lambda text: Value(Pair(text, [])),
    "shared dataclass": lambda text: [Value(text)] * 2,
    "object": Node,
}


@pytest.mark.parametrize("row", ROWS)
def test_rows_do_not_each_pause_the_other_threads(row, monkeypatch):
    """Without the GIL, each call of ``get_referents`` pauses all threads."""
    calls = []

    def get_referents(*parts):
        calls.append(len(parts))
        return gc.get_referents(*parts)

    monkeypatch.setattr(sizes, "get_referents", get_referents)
    rows = [ROWS[row](str(number)) for number in range(2 * MAX_BATCH + 1)]
    assert_equal_sizes(None, rows, ())
    assert 0 < len(calls) < 20


def test_repeated_object_counts_only_if_the_result_has_all_its_references():
    result = [Node(bytes(MB))] * (2 * SAMPLE)
    assert total(result) > MB
    _held = result.pop()
    assert total(result) < BLOCK


def test_attribute_whose_class_cannot_be_compared_is_counted():
    class ByName(type):
        __hash__ = type.__hash__

        def __eq__(cls, other):
            return cls.name == other.name

    class Column(Node, metaclass=ByName):
        name = "price"

    result = Value(Column(bytes(MB)))
    assert total(result) > MB


def test_measuring_json_needs_little_memory():
    rows = json.loads(json.dumps([{"id": 7001, "name": "green tea", "tags": ["new", "organic"]}] * 2000))
    tracemalloc.start()
    try:
        size = total(rows)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size / 10
