"""Tests that a call which is found by a snapshot of its arguments gets the result of its own key."""

import dataclasses
import datetime
import decimal
import functools
import gc
import itertools
import random
import sys
import types
import unittest
import weakref
from unittest import mock

import snapshot_values
from snapshot_values import Frozen, Language, Pair, PartlyCompared, generate, modify

from onceflight import Table, dedupe
from onceflight._values import snapshots
from onceflight._values.names import encode_argument, to_name
from onceflight._values.snapshots import snapshot

LONG = 3600
CLASSES = (int, str)

SCRIPT = """
import dataclasses, enum, typing

@dataclasses.dataclass
class Filters:
    week: int

class Region(enum.Enum):
    NORTH = 1
    def method(self): ...

class Range(typing.NamedTuple):
    start: int
    def method(self): ...

class Query:
    def __eq__(self, other): ...

class Text(str):
    def method(self): ...

class Meta(type):
    def method(self): ...

class Report(metaclass=Meta): ...
"""


class SlottedQuery:
    __slots__ = ("__dict__", "text")

    def __eq__(self, other):
        return self.text == other.text

    @functools.cached_property
    def rows(self):
        return "large text"


def numbering(**options):
    """Returns a decorated function that takes any arguments and numbers its executions."""
    numbers = itertools.count(1)
    return dedupe(Table(completed_ttl=LONG), **options)(lambda *args, **kwargs: next(numbers))


def indexed(function, *args, **kwargs):
    """Returns the result of a third call, which can use the alias that the second has created."""
    for _ in range(2):
        function(*args, **kwargs)
    return function(*args, **kwargs)


def result_or_error(function, *args, **kwargs):
    try:
        return function(*args, **kwargs)
    except (TypeError, ValueError) as error:
        return type(error)


def decorated_functions(**options):
    """Returns a function for each way of deriving a key, each with the arguments that its calls start with."""
    numbers = itertools.count()
    table = Table(completed_ttl=LONG)

    @dedupe(table, **options)
    def variadic(*args, **kwargs):
        return next(numbers)

    @dedupe(table, **options)
    def with_defaults(a=CLASSES, b=Frozen):
        return next(numbers)

    @dedupe(table, key=lambda a=1, b=None: a, **options)
    def with_key(a=1, b=None):
        return next(numbers)

    @dataclasses.dataclass
    class Owner:
        @dedupe(table, **options)
        def method(self, a=None, b=None):
            return next(numbers)

    return [(variadic, []), (with_defaults, []), (with_key, []), (Owner.method, [Owner()]), (Owner.method, [Owner()])]


class Properties(unittest.TestCase):
    def test_equal_snapshots_imply_equal_keys(self):
        rng = random.Random(1)
        keys_by_snapshot = {}
        repeats = 0
        for _ in range(3000):
            values = [generate(rng) for _ in range(rng.choice([1, 1, 2]))]
            for _ in range(2):
                if (taken := snapshot(list(values))) is not None:
                    keys = [result_or_error(encode, value) for value in values for encode in (encode_argument, to_name)]
                    repeats += taken in keys_by_snapshot
                    self.assertEqual(keys_by_snapshot.setdefault(taken, keys), keys, values)
                modify(rng, values[0])
        self.assertGreater(repeats, 1000)
        self.assertGreater(len(keys_by_snapshot), 1000)

    def test_equal_snapshots_imply_equal_keys_if_each_collection_is_hashed(self):
        with mock.patch.object(snapshots, "MIN_DIGEST_ITEMS", 0):
            self.test_equal_snapshots_imply_equal_keys()

    def test_one_item_distinguishes_large_collections(self):
        class Text(str):
            pass

        values = [0, False, 0.0, -0.0, None, "a", Text("a"), b"a", memoryview(b"a"), (0,), [0], {0}, {0: 0}]
        items = [0.5] * 2000
        load = numbering()
        results = []
        for items[-1] in values:
            results.append(indexed(load, items))
        self.assertEqual(results, list(range(1, len(values) + 1)))

    def test_large_collection_that_contains_itself_is_rejected(self):
        items = [0] * 100
        items += [items] * 100
        self.assertRaisesRegex(TypeError, "default key", numbering(), items)

    def test_digest_does_not_depend_on_the_identity_of_items(self):
        self.assertEqual(snapshot([["tea"] * 100]), snapshot([["".join("tea") for _ in range(100)]]))

    def test_histories_agree_with_the_path_without_snapshots(self):
        for seed in range(6):
            with self.subTest(seed=seed), mock.patch.dict(vars(snapshot_values)):
                self.check_history(random.Random(seed))

    def check_history(self, rng):
        # A function with `valid` has no fast path.
        pairs = list(zip(decorated_functions(), decorated_functions(valid=lambda _: True)))
        definitions = [Frozen, Language, Pair, snapshot_values.function]
        pool = [generate(rng) for _ in range(6)]
        pool += [rng.choice(definitions), rng.choice([Frozen(1), Language.A, Pair(1, 2)]), CLASSES, (*CLASSES,)]
        for _ in range(250):
            action = rng.choices(["call", "modify", "forget", "rebind"], weights=[10, 5, 3, 1])[0]
            pair = rng.choice(pairs)
            args = rng.choices(pool, k=rng.choice([1, 1, 1, 2]))
            kwargs = {"b": args.pop()} if rng.random() < 0.2 else {}
            if action == "modify":
                modify(rng, rng.choice(pool))
            elif action == "forget":
                for function, first in pair:
                    result_or_error(function.forget, *first, *args, **kwargs)
            elif action == "rebind":
                original = rng.choice(definitions)
                setattr(snapshot_values, original.__name__, rng.choice([original, None]))
            for _ in range(rng.choice([1, 3])):
                fast, general = (result_or_error(function, *first, *args, **kwargs) for function, first in pair)
                self.assertEqual(fast, general, (pair[0], args, kwargs))


class CurrentUser:
    """A proxy for the name of a request's user. It has no state of its own."""

    target = "alice"

    @property
    def __class__(self):
        return type(self.target)

    def __getattr__(self, name):
        return getattr(self.target, name)

    def __eq__(self, other):
        return self.target == other


@dataclasses.dataclass
class Account:
    user: str

    @dedupe(Table(completed_ttl=LONG))
    def session(self):
        return object()

    def name(self):
        return self.user

    @dedupe(Table(completed_ttl=LONG))
    @functools.wraps(name)
    def name_with_retries(self, retries):
        return self.name()


class DistinctCalls(unittest.TestCase):
    def test_same_items_in_other_places(self):
        load = numbering()
        calls = [(([1],), {}), (([], 1), {}), (([[], 1],), {}), (([[1]],), {}), (({"a": 1},), {}), (({}, "a", 1), {})]
        calls += [((), {"a": 1}), ((), {Language.A: 1}), (("a", 1), {}), (("a", "b"), {"c": 1}), ((), dict(a="c", b=1))]
        results = {indexed(load, *args, **kwargs) for args, kwargs in calls}
        self.assertEqual(len(results), len(calls))

    def test_proxy_whose_target_changes(self):
        load = numbering(key=lambda user: user)
        self.assertEqual(indexed(load, CurrentUser()), 1)
        with mock.patch.object(CurrentUser, "target", "bob"):
            self.assertEqual(load(CurrentUser()), 2)

    def test_argument_that_is_modified_between_its_snapshot_and_its_key(self):
        for options, kwargs in [({}, {}), ({}, {"page": 1}), ({"key": lambda users: users}, {})]:
            load = numbering(**options)
            users = ["alice"]

            def snapshot_and_modify(items):
                taken = snapshot(items)
                users[0] = "bob"
                return taken

            with self.subTest(options=options, kwargs=kwargs):
                self.assertEqual(load(["bob"], **kwargs), 1)
                with mock.patch("onceflight._dedupe.fast_path.snapshot", snapshot_and_modify):
                    self.assertEqual(load(users, **kwargs), 1)
                self.assertEqual(load(["alice"], **kwargs), 2)

    def test_equal_instances_that_are_passed_by_keyword(self):
        first = Account("alice")
        second = Account("alice")
        self.assertIsNot(indexed(Account.session, self=first), Account.session(self=second))

    def test_modified_instance_in_a_call_that_does_not_fit_the_signature(self):
        account = Account("alice")
        self.assertEqual(indexed(account.name_with_retries, 3), "alice")
        account.user = "bob"
        self.assertEqual(account.name_with_retries(3), "bob")

    def test_dataclass_whose_equality_is_patched(self):
        load = numbering()
        self.assertEqual(indexed(load, PartlyCompared(1, "alice")), 1)
        with mock.patch.object(PartlyCompared, "__eq__", lambda self, other: vars(self) == vars(other)):
            self.assertEqual(load(PartlyCompared(1, "bob")), 2)

    def test_function_that_is_replaced_and_restored(self):
        load = numbering()
        original = snapshot_values.function
        replacement = functools.wraps(original)(lambda: None)
        self.assertEqual(indexed(load, original), 1)
        with mock.patch.object(snapshot_values, "function", replacement):
            self.assertEqual(indexed(load, replacement), 2)
        self.assertEqual(load(original), 3)

    def test_class_of_a_script_that_has_ended(self):
        load = numbering()
        script = types.ModuleType("__main__")
        script.__file__ = "report.py"
        script.Row = type("Row", (Frozen,), {"__module__": "__main__"})
        with mock.patch.dict(sys.modules, __main__=script):
            self.assertEqual(indexed(load, script.Row(1)), 1)
            del script.__file__
            self.assertEqual(load(script.Row(1)), 2)

    def test_decimal_is_forgotten_in_a_context_that_formats_it_differently(self):
        load = numbering()
        amount = decimal.Decimal(100)
        self.assertEqual(indexed(load, amount), 1)
        with decimal.localcontext(decimal.Context(capitals=0)):
            load.forget(amount)
            self.assertEqual(load(amount), 2)


class Errors(unittest.TestCase):
    def test_exception_of_a_signal_handler_reaches_the_caller(self):
        load = numbering()
        argument = Frozen("tea")
        indexed(load, argument)
        # Like the handler of an alarm, this field raises only once.
        reads = itertools.chain([TimeoutError], itertools.repeat("tea"))
        with mock.patch.object(Frozen, "a", mock.PropertyMock(side_effect=reads), create=True):
            self.assertRaises(TimeoutError, load, argument)

    def test_error_in_a_part_that_the_key_omits_is_ignored(self):
        class ZoneWithoutName(datetime.tzinfo):
            def utcoffset(self, _):
                return datetime.timedelta(0)

        load = numbering(key=lambda moment: moment)
        self.assertEqual(indexed(load, datetime.datetime(2026, 5, 1, tzinfo=ZoneWithoutName())), 1)


class Limits(unittest.TestCase):
    def test_value_that_contains_itself_is_rejected(self):
        cycle = []
        cycle.append(cycle)
        self.assertRaises(TypeError, numbering(), cycle)

    def test_index_does_not_keep_an_argument_alive(self):
        load = numbering()
        argument = Frozen("tea")
        reference = weakref.ref(argument)
        indexed(load, argument)
        del argument
        self.assertIsNone(reference())

    def test_cached_property_is_not_part_of_a_snapshot(self):
        for kind in (record for record in snapshot_values.RECORDS if hasattr(record, "cached")):
            with self.subTest(kind=kind):
                argument = kind(a="field", b=1)
                vars(argument)["cached"] = "large text"
                self.assertIn("field", snapshot([argument]))
                self.assertNotIn("large text", snapshot([argument]))

    def test_only_the_cached_properties_are_looked_up_and_their_values_stay(self):
        for kind in (record for record in snapshot_values.RECORDS if record.__name__.startswith("Caching")):
            with self.subTest(kind=kind):
                argument = kind(a="field", b=1)
                vars(argument)["cached"] = "large text"
                snapshot([argument])
                with mock.patch.object(kind, "a", mock.PropertyMock(), create=True) as field:
                    snapshot([argument])
                field.assert_not_called()
                self.assertEqual(argument.cached, "large text")

    def test_attribute_counts_once_its_cached_property_is_replaced(self):
        argument = snapshot_values.CachingState(1, 2)
        argument.cached = "text"
        self.assertNotIn("text", snapshot([argument]))
        with mock.patch.object(type(argument), "cached", None):
            self.assertIn("text", snapshot([argument]))

    def test_object_with_slots_and_a_cached_property_has_no_snapshot(self):
        query = SlottedQuery()
        query.text = query.rows[:1]
        self.assertIsNone(snapshot([query]))

    def test_earlier_run_of_a_script_is_freed(self):
        load = numbering()

        def run_script(argument):
            """Runs the script in a new module, as Streamlit does, and returns a reference to one of its variables."""
            script = types.ModuleType("__main__")
            script.data = Frozen("rows")
            with mock.patch.dict(sys.modules, __main__=script):
                exec(SCRIPT, vars(script))
                indexed(load, eval(argument, vars(script)))
            return weakref.ref(script.data)

        for argument in ("Filters(1)", "Region.NORTH", "Range(1)", "Query()", "Text()", "Report"):
            with self.subTest(argument=argument):
                data = run_script(argument)
                run_script(argument)
                gc.collect()
                self.assertIsNone(data())

    def test_nested_parts_count_towards_the_byte_limit(self):
        table = Table(completed_ttl=LONG)
        load = dedupe(table)(lambda parts: None)
        content = bytes(10_000)
        load(parts=[content])
        before = table.stats().completed_bytes
        load(parts=[content])
        self.assertGreater(table.stats().completed_bytes - before, len(content))


if __name__ == "__main__":
    unittest.main()
