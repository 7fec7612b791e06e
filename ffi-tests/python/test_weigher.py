"""Tests ``Table(weigher=)``."""

import asyncio
import math
from concurrent.futures import ThreadPoolExecutor

import pytest

from onceflight import NotKept, Table, TooLarge, dedupe

MB = 1_000_000


class Image:
    """Like an object of a native library, an image has memory that Python cannot see."""

    def __init__(self, weight=MB):
        self.weight = weight


def table_with(weigher=lambda image: image.weight, **options):
    return Table(completed_ttl=3600, max_completed_bytes=8 << 20, weigher=weigher, **options)


def megabytes(table):
    return round(table.stats().completed_bytes / MB, 1)


def load(key):
    return Image()


async def load_async():
    return Image()


CALLS = {
    "run": lambda table, key: table.run(key, Image),
    "copy": lambda table, key: table.run(key, Image, copy=True),
    "aio.run": lambda table, key: asyncio.run(table.aio.run(key, load_async)),
    "run_many": lambda table, key: table.run_many([key], lambda keys: [Image()]),
    "insert": lambda table, key: table.insert(key, Image()),
    "dedupe": lambda table, key: dedupe(table)(load)(key),
    "renew": lambda table, key: dedupe(table)(load).renew(key),
}


@pytest.mark.parametrize("call", CALLS)
def test_weights_count_towards_the_limit(call, caplog):
    with table_with() as table:
        for key in range(20):
            CALLS[call](table, key)
        assert (table.stats().completed, megabytes(table)) == (8, 8)
    assert not caplog.records


def test_weight_replaces_the_measurement_until_the_result_is_removed():
    with table_with(lambda result: 1.5 * MB) as table:
        table.run("large", lambda: bytes(20 * MB))
        table.run("small", int)
        assert megabytes(table) == 3
        table.forget("large")
        assert megabytes(table) == 1.5


def test_entries_without_weight_still_fill_the_table():
    with Table(completed_ttl=3600, max_completed_bytes=10_000, weigher=len) as table:
        for key in range(100):
            table.run(key, list)
        assert 10 < table.stats().completed < 30


@pytest.mark.parametrize("weight", [9 * MB, math.inf])
def test_result_above_the_limit_is_returned_but_not_cached(weight):
    image = Image(weight)
    with table_with() as table:
        assert table.run("key", lambda: image) is image
        assert table.run("key", Image) is not image
        with pytest.raises(TooLarge):
            table.insert("key", image)
    with table_with(at_most_once=True) as table:
        assert table.run("key", lambda: image) is image
        with pytest.raises(NotKept):
            table.run("key", Image)


def test_weigher_that_returns_none_has_the_result_measured(caplog):
    with table_with(lambda result: None) as table:
        table.run("key", lambda: bytes(MB))
        assert megabytes(table) == 1
    assert not caplog.records


@pytest.mark.parametrize("weigher", [lambda data: data.weight, lambda _: "7", lambda _: -1, lambda _: math.nan])
def test_failing_weigher_warns_once_and_loses_no_result(weigher, caplog):
    with table_with(weigher) as table:
        for key in range(2):
            assert table.run(key, lambda: bytes(MB)) is table.run(key, pytest.fail)
        assert megabytes(table) == 2
    (record,) = caplog.records
    assert "weigher failed for a result of type bytes" in record.message and record.exc_info


def test_weigher_gets_only_results_that_are_to_be_cached():
    weighed = []
    with table_with(weighed.append) as table:
        table.run("none", lambda: None)
        table.run("no TTL", Image, ttl=0)
        with pytest.raises(ZeroDivisionError):
            table.run("error", lambda: 1 / 0)
        table.run("key", lambda: 7)
        table.run("key", pytest.fail)
    assert weighed == [7]


@pytest.mark.parametrize("background", [True, False])
def test_weigher_gets_the_items_of_a_generator_as_one_list(background):
    weighed = []
    with table_with(weighed.append) as table:

        @dedupe(table, background=background)
        def words():
            yield from ("green", "tea")

        assert [list(words())] == weighed == [["green", "tea"]]


@pytest.mark.parametrize("call", CALLS)
def test_other_threads_can_use_the_table_while_the_weigher_runs(call):
    def weigher(image):
        pool.submit(table.insert, "other", None).result(timeout=60)
        return image.weight

    with ThreadPoolExecutor(1) as pool, table_with(weigher) as table:
        CALLS[call](table, "key")
        assert megabytes(table) == 1


def test_weigher_must_be_a_function():
    with pytest.raises(TypeError, match="weigher=len"):
        Table(weigher=100)
