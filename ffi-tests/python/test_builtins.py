"""The library's built-in functions encode a key exactly as the package does, or not at all."""

import enum
import gc
import itertools
import sys
import tracemalloc

import pytest

from onceflight import Table, _builtins, dedupe
from onceflight._builtins import find_call, find_key
from onceflight._dedupe.arguments import ArgumentKey
from onceflight._values.names import to_name

PREFIX = b"scope\0"


class Level(enum.IntEnum):
    LOW = 1


class Text(str):
    pass


IDS = [0, -1, 7, 2**63 - 1, -(2**63), "tea", "None", "é", "\ud800", "\ud83d\ude00", "a\0b", "x" * 100]
SIMPLE = [*IDS, None, True, False, ""]
OTHERS = [2**63, -(2**63) - 1, 1.0, Level.LOW, Text("tea"), [7], "x" * 510, "é" * 300, "x" * 100_000]


@pytest.fixture
def table():
    with Table(completed_ttl=3600) as made:
        yield made._core.pointer


def pair(first, second):
    pass


def of_each_kind(only, /, either=5, *, größe="large", ratio=0.5):
    pass


def test_arguments_are_encoded_as_in_python(table):
    arguments = ArgumentKey(pair)
    signature = arguments.native_signature(PREFIX)
    for first, second in itertools.product(SIMPLE, repeat=2):
        expected = PREFIX + arguments.encode((first, second), {})
        assert find_call(table, signature, (first, second), {}) == expected
        assert find_call(table, signature, (), {"second": second, "first": first}) == expected
    for other in [*OTHERS, b"tea", (7,)]:
        assert find_call(table, signature, (7, other), {}) is None


def test_arguments_are_bound_as_in_python(table):
    arguments = ArgumentKey(of_each_kind)
    signature = arguments.native_signature(PREFIX)
    names = [sys.intern(name) for name in ("only", "either", "größe", "ratio", "unknown")]
    for count, is_passed in itertools.product(range(4), itertools.product((False, True), repeat=len(names))):
        args = tuple(range(count))
        kwargs = {name: name.upper() for name in itertools.compress(names, is_passed)}
        # The default of ``ratio`` is a float, which only Python encodes.
        is_supported = arguments._bind(args, kwargs) is not None and "ratio" in kwargs
        expected = PREFIX + arguments.encode(args, kwargs) if is_supported else None
        assert find_call(table, signature, args, kwargs) == expected, (args, kwargs)


def test_keyword_is_never_compared_by_its_own_code(table):
    class Keyword(str):
        __hash__ = str.__hash__

        def __eq__(self, other):
            pytest.fail("the library has called Python")

    assert find_call(table, ArgumentKey(pair).native_signature(PREFIX), (1,), {Keyword("second"): 2}) is None


def test_ids_are_encoded_as_in_python(table):
    ids = [*IDS, b"tea", b"\xff"]
    for value in [*ids, *itertools.product(ids, repeat=2)]:
        assert find_key(table, PREFIX, value) == PREFIX + to_name(value)
    for other in [*OTHERS, None, True, "", b"", (), bytearray(b"tea")]:
        assert (find_key(table, PREFIX, other), find_key(table, PREFIX, (7, other))) == (None, None)


def test_each_spelling_of_a_call_shares_and_forgets_one_result():
    load = dedupe(Table(completed_ttl=3600))(lambda item, page=1: object())
    built_keyword = "".join(["pa", "ge"])  # It is not interned, so Python encodes this call.
    first = load("tea")
    assert load("tea", 1) is load(page=1, item="tea") is load("tea", **{built_keyword: 1}) is first
    load.forget("tea")
    assert load("tea") is not first


def test_invalid_arguments_raise(table):
    for arguments in ((), (table,), (table, "text"), ("table", b"k"), (table, b"k", None)):
        with pytest.raises(TypeError):
            _builtins.fresh_handle(*arguments)
    with pytest.raises(OverflowError):
        _builtins.next_released(table, -1)
    with pytest.raises(IndexError):
        find_call(table, (), (), {})
    assert _builtins.fresh_handle(None, b"k") == 0


def test_calls_keep_no_reference(table):
    signature = ArgumentKey(pair).native_signature(PREFIX)
    values = (Text("tea"), "é" * 200, "é" * 300)

    def call_often():
        for value in values * 1000:
            find_call(table, signature, (1000,), {"second": value})
            find_key(table, PREFIX, (value, 1000))

    gc.collect()
    before = [sys.getrefcount(each) for each in (Text, *values)]
    tracemalloc.start()
    try:
        call_often()
        assert tracemalloc.get_traced_memory()[0] < 50_000
    finally:
        tracemalloc.stop()
    assert [sys.getrefcount(each) for each in (Text, *values)] == before
