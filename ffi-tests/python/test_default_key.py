"""Tests ``@dedupe`` without ``key=``, and ``forget`` and ``renew`` on methods."""

import asyncio
import dataclasses
import functools
import inspect
import itertools
import json
import random
import re
import time
import unittest
from array import array
from datetime import date, datetime, timedelta, timezone, tzinfo
from http import HTTPStatus
from types import ModuleType
from typing import NamedTuple
from unittest import mock
from zoneinfo import ZoneInfo

from onceflight import CalleeFailed, NotKept, Table, dedupe
from onceflight._dedupe.arguments import ArgumentKey
from onceflight._table import stored
from onceflight._values.names import encode_argument

from stores import Sqlite
from support import PATIENCE, Thread

MISSING = object()


@dataclasses.dataclass
class Filter:
    ward: object


class Offset(tzinfo):
    """A time zone without ``==``, like those of pytz."""

    def __init__(self, hours=0):
        self.hours = hours

    def utcoffset(self, _):
        return timedelta(hours=self.hours)


def reference_encoding(value):
    """States the format of containers in the simplest way."""

    def tagged(tag, items):
        return b"\xff%s:%s" % (tag, b"".join(b"%d:%s" % (len(item), item) for item in items))

    if type(value) is dict:
        return tagged(b"dict", sorted(map(reference_encoding, value.items())))
    if type(value) in (list, tuple):
        return tagged(type(value).__name__.encode(), map(reference_encoding, value))
    return encode_argument(value)


def random_maker(rng, depth):
    """Returns a function that makes values of a similar shape, so that lists of them are often uniform."""
    scalars = [
        lambda: rng.randrange(-20, 10 ** rng.choice((1, 9, 130))),
        lambda: rng.choice((0.0, -0.0, 1e300, float("nan"), rng.random())),
        lambda: "x" * rng.choice((0, 1, 2, 127, 128)),
        lambda: rng.choice((None, True, 1, 1.0, "1", "é", "\ud800", b"1", date(2026, 5, 1), HTTPStatus.OK)),
        lambda: rng.choice(("é", "e")),
    ]
    if not depth:
        return rng.choice(scalars)
    makers = [random_maker(rng, rng.randrange(depth)) for _ in range(rng.choice((1, 1, 2)))]
    lengths, kind = rng.sample((0, 1, 2, 3, 9, 12), rng.choice((1, 1, 2))), rng.choice((list, tuple, dict))
    key = rng.choice((lambda index: "key" * index, lambda index: rng.choice((index, float(index), str(index)))))

    def make():
        items = [makers[index % len(makers)]() for index in range(rng.choice(lengths))]
        return {key(index): item for index, item in enumerate(items)} if kind is dict else kind(items)

    return make


def counting(table, fn):
    """Returns a decorated function with the signature of ``fn`` that numbers its executions."""
    numbers = itertools.count(1)

    def count(*_, **__):
        return next(numbers)

    count.__signature__ = inspect.signature(fn)
    return dedupe(table, scope=f"function {id(fn)}", ttl=60)(count)


class Functions(Sqlite, unittest.TestCase):
    def test_spellings_of_one_call_share_a_result(self):
        for table in (Table(completed_ttl=60), self.table()):
            load = counting(table, lambda ward, since=None, *, limit=10: None)
            calls = [load("4B"), load(ward="4B"), load("4B", None), load(limit=10, since=None, ward="4B")]
            self.assertEqual([*calls, load("4B", "May"), load("4B", limit=1)], [1, 1, 1, 1, 2, 3])
            load.forget(ward="4B")
            self.assertEqual([load("4B"), load.renew("4B", None), load("4B")], [4, 5, 5])

    def test_distinct_values_have_distinct_keys(self):
        values = [None, "None", "", b"", (), [], {}, 1, 1.0, True, "1", b"1", b"\xffint:1", "é", "é".encode()]
        values += [date(2026, 5, 1), "x" * 100_000, "x" * 100_001]
        values += [wrap(each) for each in (None, "a", b"a") for wrap in (lambda x: (x,), lambda x: {x}, Filter)]
        load = counting(Table(completed_ttl=60), lambda value: None)
        self.assertEqual([load(value) for value in values * 2], list(range(1, len(values) + 1)) * 2)

    def test_equal_values_that_behave_differently_have_distinct_keys(self):
        class Markup(str):
            pass

        values = ["<b>", Markup("<b>"), ["<b>"], [Markup("<b>")], 200, HTTPStatus.OK, (1,), Point(1)]
        values += [datetime(2026, 1, 1, tzinfo=zone) for zone in (None, timezone.utc, ZoneInfo("Europe/London"))]
        values += [memoryview(array(code, [1])) for code in "iI"]
        load = counting(Table(completed_ttl=60), lambda value: None)
        self.assertEqual([load(value) for value in values * 2], list(range(1, len(values) + 1)) * 2)

    def test_classes_functions_time_zones_and_patterns_are_arguments(self):
        values = [Filter, Stock, int, len, json.loads, str.lower, str.upper, counting, [Filter], Filter(Stock)]
        values += [
            ZoneInfo("UTC"),
            ZoneInfo("Europe/Rome"),
            timezone.utc,
            Offset(1),
            Offset(2),
            Filter(ZoneInfo("UTC")),
        ]
        values += [re.compile("a"), re.compile(b"a"), re.compile("a", re.I), "a"]
        for table, options in itertools.product((Table(completed_ttl=60), self.table()), ({}, {"key": lambda it: it})):
            numbers = itertools.count(1)
            load = dedupe(table, scope="load", ttl=60, **options)(lambda value: next(numbers))
            self.assertEqual([load(value) for value in values * 2], list(range(1, len(values) + 1)) * 2)

    def test_objects_that_their_names_do_not_identify_are_rejected(self):
        class Local:
            pass

        load = counting(Table(), lambda value: None)
        impostor = functools.wraps(counting)(lambda: None)
        for value in (Local, lambda: None, impostor, Stock(), self.fail, [].append, functools.partial(len)):
            self.assertRaisesRegex(TypeError, "argument 'value'.*key=", load, value)

    def test_errors_for_the_class_of_a_replaced_script_name_the_remedy(self):
        script = ModuleType("__main__")
        with mock.patch.dict("sys.modules", __main__=script):
            exec("import dataclasses\n@dataclasses.dataclass\nclass Query: text: str", vars(script))
            query = script.Query("tea")
            load = counting(Table(), lambda value: None)
            load(query)

        remedy = "top level of an imported module"
        with mock.patch.dict("sys.modules", __main__=ModuleType("__main__")):  # Another Streamlit session starts.
            self.assertRaisesRegex(TypeError, f"argument 'value'.*{remedy}", load, query)
            table = self.table()
            self.assertRaisesRegex(TypeError, remedy, table.run, query, int)
            self.assertWarnsRegex(RuntimeWarning, remedy, table.run, "query", lambda: query)
            self.assertRaisesRegex(NotKept, remedy, table.run, "query", lambda: query)

    def test_function_that_is_defined_again_has_new_keys(self):
        load = counting(Table(completed_ttl=60), lambda value: None)
        for expected in (1, 2):
            with mock.patch.dict(globals()):
                exec("def score(): pass", globals())
                self.assertEqual([load(globals()["score"]) for _ in range(2)], [expected] * 2)

    def test_default_values_that_had_no_encoding_keep_their_keys(self):
        key = ArgumentKey(lambda zone=ZoneInfo("UTC"), parse=len, kinds=(int,), offset=Offset(): None)  # noqa: B008
        self.assertEqual(
            key.encode((), {}), b"\xffargs:zone=8:\xffdefaultparse=8:\xffdefaultkinds=8:\xffdefaultoffset=8:\xffdefault"
        )

    def test_containers_agree_with_the_reference_encoding(self):
        rng = random.Random(1)
        for _ in range(600):
            value = random_maker(rng, 3)()
            self.assertEqual(encode_argument(value), reference_encoding(value))

    def test_list_that_contains_itself_many_times_is_rejected(self):
        for extra in ([], [[]]):
            itself = []
            itself += [itself] * 10 + extra
            self.assertRaisesRegex(TypeError, "contains itself", encode_argument, itself)

    def test_order_counts_only_for_variadic_keywords(self):
        load = counting(Table(completed_ttl=60), lambda a, b, **more: None)
        self.assertEqual([load(a=1, b=2, x=3, y=4), load(x=3, b=2, y=4, a=1), load(1, 2, y=4, x=3)], [1, 1, 2])

    def test_binding_agrees_with_inspect(self):
        rng = random.Random(1)
        for fn in (
            lambda: None,
            lambda a, b=1, c=0: None,
            lambda a, /, b=1, *, c: None,
            lambda a=0, /, *rest, c=1, **more: None,
        ):
            key, seen = ArgumentKey(fn), {}
            for _ in range(500):
                args = tuple(rng.choices((0, 1), k=rng.randrange(4)))
                kwargs = {name: rng.randrange(2) for name in rng.sample("abcd", rng.randrange(3))}
                try:
                    bound = inspect.signature(fn).bind(*args, **kwargs)
                    bound.apply_defaults()
                    call = bound.args, list(bound.kwargs.items())
                except TypeError:
                    call = "invalid", args, list(kwargs.items())
                self.assertEqual(seen.setdefault(key.encode(args, kwargs), call), call)
            self.assertEqual(len(seen), len(set(map(repr, seen.values()))))

    def test_stored_key_format_is_stable(self):
        table = self.table()
        table.run(b"load\0\xffargs:ward=2:4Bbeds=6:\xffint:7since=5:\xffNone", lambda: "stored")
        self.assertEqual(dedupe(table, scope="load", ttl=60)(lambda ward, beds, since=None: "new")("4B", 7), "stored")

    def test_reordered_parameters_do_not_reuse_results(self):
        table = self.table()
        self.assertEqual(dedupe(table, scope="minus", ttl=60)(lambda a, b: a - b)(3, 1), 2)
        self.assertEqual(dedupe(table, scope="minus", ttl=60)(lambda b, a: a - b)(3, 1), -2)

    def test_unsupported_argument_error_names_the_parameter(self):
        load = counting(Table(completed_ttl=60), lambda day, connection=MISSING: None)
        for connection in (object(), [object()]):
            self.assertRaisesRegex(TypeError, "argument 'connection'.*key=", load, "May", connection)
        self.assertEqual([load("May"), load("May", MISSING), load("May", None)], [1, 1, 2])

    def test_invalid_call_raises_the_functions_own_error(self):
        self.assertRaisesRegex(TypeError, "missing 1 required", dedupe(Table())(lambda day: day))

    def test_coroutines_and_generators_have_default_keys(self):
        table, numbers = Table(completed_ttl=60), itertools.count(1)

        @dedupe(table)
        async def fetch(url=None):
            return next(numbers)

        @dedupe(table)
        def rows(day=None):
            yield next(numbers)

        self.assertEqual([asyncio.run(fetch()), asyncio.run(fetch(url=None)), *rows(), *rows(None)], [1, 1, 2, 2])

    def test_at_most_once_requires_a_key(self):
        self.assertRaisesRegex(TypeError, "needs key=.*at_most_once", dedupe(self.table(at_most_once=True)), len)

    def test_store_requires_a_ttl(self):
        self.assertRaisesRegex(TypeError, "needs ttl=.*86400.*ttl=0", dedupe(self.table()), len)
        table = self.table()
        table.run(b"load\0\xffargs:", lambda: "stored")
        self.assertEqual(dedupe(table, scope="load", ttl=86400)(lambda: "new")(), "stored")
        for table, options in ((self.table(), {"ttl": 0}), (self.table(completed_ttl=0), {})):
            numbers = itertools.count()
            load = dedupe(table, scope="balance", **options)(lambda: next(numbers))
            self.assertEqual([load(), load()], [0, 1])

    def test_bare_decorator_asks_for_a_table(self):
        self.assertRaisesRegex(TypeError, r"@dedupe\(table\)", dedupe, lambda: None)


class FailureInAnotherProcess(Sqlite, unittest.TestCase):
    """Each table stands for another process."""

    def follow(self, call, **options):
        """Returns the exception of a call that has received the failure of another table's leader."""

        def fail(item):
            raise LookupError("in the follower")

        def lead(item):
            followers.append(Thread(call, dedupe(self.table(), scope=scope, ttl=60, **options), fail))
            time.sleep(head_start)
            raise LookupError("in the leader")

        # No event shows that another process waits, so this repeats until the follower has read the leader's record.
        for attempt in range(10):
            scope, followers, head_start = self.key(), [], 0.02 * 2**attempt
            with mock.patch.object(stored, "read", wraps=stored.read) as read:
                self.assertRaises(LookupError, dedupe(self.table(), scope=scope, ttl=60, **options)(lead), "tea")
                with self.assertRaises(Exception) as raised:
                    followers[0].result()
            if read.called:
                return raised.exception

    def test_follower_with_the_default_key_raises_the_real_exception(self):
        def in_task(decorate, fn):
            async def load(item):
                return fn(item)

            return asyncio.run(decorate(load)("tea"))

        for call, timeout in ((lambda decorate, fn: decorate(fn)("tea"), None), (in_task, PATIENCE)):
            self.assertEqual(repr(self.follow(call, timeout=timeout)), "LookupError('in the follower')")

    def test_follower_with_an_explicit_key_does_not_run_the_function(self):
        self.assertIsInstance(self.follow(lambda decorate, fn: decorate(fn)("tea"), key=str), CalleeFailed)


class Stock:
    table = Table(completed_ttl=60)

    @dedupe(table, scope="level")
    def level(self, depot="main"):
        return object()

    @dedupe(table, key=lambda this, depot="main": depot)
    def value(this, depot="main"):
        return object()

    @dedupe(table)
    async def orders(self, depot="main"):
        return object()

    @dedupe(table)
    def rows(self, depot="main"):
        yield object()

    @classmethod
    @dedupe(table)
    def kinds(cls, depot="main"):
        return object()

    @staticmethod
    @dedupe(table)
    def rate(depot="main"):
        return object()


class Outlet(Stock):
    pass


class Point(NamedTuple):
    x: int

    @dedupe(Stock.table)
    def scaled(self, factor):
        return [self.x * factor]


class Methods(Sqlite, unittest.TestCase):
    def test_each_instance_has_its_own_results(self):
        one, other = Stock(), Stock()
        self.assertIs(one.level(), one.level(depot="main"))
        self.assertIsNot(one.level(), other.level())
        self.assertIsNot(Stock.kinds(), Outlet.kinds())

    def test_instance_without_weak_references_is_compared_by_value(self):
        self.assertIs(Point(1).scaled(2), Point(1).scaled(2))
        self.assertEqual(Point(2).scaled(2), [4])

    def test_method_over_a_store_requires_a_key(self):
        decorate = dedupe(self.table(), ttl=60)
        self.assertRaisesRegex(TypeError, "needs key=.*method", decorate, Stock.level.__wrapped__)
        decorate(Stock.rate.__wrapped__)

    def test_forget_and_renew_reject_a_call_without_the_instance(self):
        stock = Stock()
        for method in (stock.level, stock.value, stock.rows):
            for action, args in itertools.product((method.forget, method.renew), ((), ("north",))):
                self.assertRaisesRegex(TypeError, "takes the instance", action, *args)
        self.assertRaisesRegex(TypeError, "takes the instance", stock.level.forget, Stock)
        self.assertRaisesRegex(TypeError, "takes the instance", asyncio.run, stock.orders.forget("north"))
        for wrong in ("north", stock):
            self.assertRaisesRegex(TypeError, r"Stock\.kinds\.forget\(Stock, ", Stock.kinds.forget, wrong)

    def test_forget_drops_the_result_of_each_kind_of_method(self):
        outlet = Outlet()
        for method, first in (
            (outlet.level, [outlet]),
            (outlet.value, [outlet]),
            (outlet.kinds, [Outlet]),
            (outlet.rate, []),
        ):
            before = method("north")
            self.assertIs(method("north"), before)
            method.forget(*first, "north")
            self.assertIsNot(method("north"), before)


if __name__ == "__main__":
    unittest.main()
