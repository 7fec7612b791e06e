"""Tests the default serializer for results over a store."""

import dataclasses
import enum
import importlib
import json
import os
import subprocess
import sys
import tempfile
import tracemalloc
import unittest
import warnings
from collections import Counter, OrderedDict, deque, namedtuple
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Generic, List, NamedTuple, TypeVar
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo

from onceflight import Unreadable, dedupe, typed_json
from onceflight._values import classes
from onceflight._values.json_writer import MIN_TAGGED_LIST

from stores import Sqlite

T = TypeVar("T")


class Markup(str):
    """Imitates the safe strings of MarkupSafe and Django, which would be escaped again if they lost their type."""

    def __html__(self):
        return self


class Instant(datetime):
    """Imitates the Timestamp of pandas, which has nanoseconds."""

    nanoseconds = 0

    def __eq__(self, other):
        return self.nanoseconds == getattr(other, "nanoseconds", 0) and super().__eq__(other)

    __hash__ = datetime.__hash__


class Form(dict):
    """Imitates the form data of Django and Werkzeug, whose items are only one of the values for each name."""

    def items(self):
        return [(name, values[-1]) for name, values in super().items()]


class Colour(enum.Enum):
    RED = "red"


class Status(str, enum.Enum):
    PAID = "paid"


class Size(enum.IntEnum):
    SMALL = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Total(NamedTuple):
    amount: Decimal
    currency: str


@dataclasses.dataclass(frozen=True)
class Receipt:
    order: int
    total: Total
    lines: list = dataclasses.field(default_factory=list)
    note: str = ""

    def __post_init__(self):
        object.__setattr__(self, "order", self.order + 1)  # Deserializing must not run this again.


@dataclasses.dataclass
class Page(Generic[T]):
    items: List[T]


@dataclasses.dataclass
class Slotted:
    __slots__ = ("name",)
    name: str


@dataclasses.dataclass
class Empty:
    pass


@dataclasses.dataclass
class Labelled(Slotted):
    """Has one field in a slot, and one in its dict."""

    label: str


class Blob(bytes):
    pass


PARIS = ZoneInfo("Europe/Paris")
TYPED = [
    (1, 2),
    ((), [(1,)], {"a": (None,)}),
    {1, 2},
    frozenset({("a", 2)}),  # The order of several elements would differ between runs.
    b"\x00\xff",
    bytearray(b"x"),
    Decimal("9.90"),
    Fraction(1, 3),
    1 + 2j,
    datetime(2026, 1, 2, 3, 4, 5, 6),
    datetime(2026, 1, 2, tzinfo=timezone.utc),
    datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=PARIS),
    date(2026, 1, 2),
    time(3, 4, 5),
    timedelta(days=-1, microseconds=3),
    UUID(int=7),
    Path("/srv/report.pdf"),
    Colour.RED,
    Access.READ,
    Access.READ | Access.WRITE,
    Total(Decimal("1.5"), "EUR"),
    Receipt(6, Total(Decimal("1.5"), "EUR"), [b"x"]),
    Slotted("a"),
    Labelled("a", "b"),
    Empty(),
    {b"key": b"value", b"": bytearray(b"!!"), "!other": [b"a", (b"bc",)]},
    Page[int]([1]),
    [Decimal(1), Status.PAID, Size.SMALL, {Status.PAID: 1}],
    Receipt(6, Total(Decimal("1.5"), "EUR"), {1: 300, None: True, 1.5: Status.PAID}),
    {date(2026, 1, 2): "a", ("b", 1): UUID(int=8)},
    {"!set": [1, Decimal(1)], "b": {"!x": {1}}},
    {"": Decimal(1)},
    {7: 12, None: 2.5, True: "a"},
    [{"status": Status.PAID, "size": Size.SMALL}],
    {Status.PAID: 1},
    ({1: "a"}, Status.PAID),
    {1: (2,), "!a": 3},
    datetime(2026, 3, 29, 2, 30, tzinfo=PARIS),  # The clocks skip this time.
]
PLAIN = [None, True, 1, 1.5, "ü!", "!", "!{}", [1, [2]], {"a": {"b": None}}, {"!set": [1]}, {}, "\ud800"]


class Values(unittest.TestCase):
    def test_values_round_trip(self):
        for value in TYPED + PLAIN:
            with self.subTest(value):
                read = typed_json.loads(typed_json.dumps(value).encode())
                self.assertEqual((read, repr(read)), (value, repr(value)))

    def test_plain_json_is_written_unchanged(self):
        for value in [*PLAIN, Counter("a"), {"!note": Counter("a")}, [enum.IntEnum("Local", "A").A]]:
            self.assertEqual(typed_json.dumps(value), json.dumps(value))
            self.assertEqual(typed_json.loads(json.dumps(value).encode()), json.loads(json.dumps(value)))

    def test_text_of_earlier_releases_is_read(self):
        for text, value in (
            ('{"7": 12, "status": "paid"}', {"7": 12, "status": "paid"}),
            ('!{"!tuple": [null, {"1": "a"}, "paid", 1]}', ({"1": "a"}, "paid", 1)),
            ('!{"!dict": [[1, {"!tuple": [null, 2]}], ["!a", 3]]}', {1: (2,), "!a": 3}),
            (f'!{{"!set": [{{"!enum": ["{__name__}:Status", "PAID"]}}]}}', {Status.PAID}),
            (f'!{{"!enum": ["{__name__}:Access", 3]}}', Access.READ | Access.WRITE),
            ('![1, {"a": null}]', [1, {"a": None}]),
            ('![{"!bytes": "AP8="}, {"!bytearray": "eA=="}]', [b"\x00\xff", bytearray(b"x")]),
        ):
            self.assertEqual(repr(typed_json.loads(text)), repr(value))

    def test_missing_member_is_read_by_its_value(self):
        text = typed_json.dumps(Status.PAID)
        self.assertEqual(text, f'!{{"!enum": ["{__name__}:Status", "PAID", "paid"]}}')
        self.assertIs(typed_json.loads(text.replace("PAID", "SETTLED")), Status.PAID)
        self.assertEqual(repr(typed_json.loads(text.replace("Status", "Moved"))), "'paid'")

    def test_each_class_is_looked_up_once(self):
        rows = [Receipt(number, Total(1, Status.PAID)) for number in range(10)]
        with mock.patch.object(classes, "_imported", wraps=classes._imported) as look_up:
            typed_json.loads(typed_json.dumps(rows[:1]))
            for_one_row = look_up.call_count
            for value in (rows, dict(enumerate(rows))):
                self.assertEqual(typed_json.loads(typed_json.dumps(value)), value)
        self.assertEqual(look_up.call_count, 3 * for_one_row)

    def test_value_is_not_modified(self):
        value = {"rows": [{"status": Status.PAID}], "total": (1,)}
        before = repr(value)
        typed_json.dumps(value)
        self.assertEqual(repr(value), before)

    def test_stored_format_is_stable(self):
        value = {"paid": Decimal("9.90"), "by": UUID(int=7), "at": datetime(2026, 7, 1, tzinfo=PARIS), "to": (1,)}
        text = (
            '!{"paid": {"!decimal": "9.90"}, "by": {"!uuid": "00000000-0000-0000-0000-000000000007"}, '
            '"at": {"!datetime": "2026-07-01T00:00:00+02:00[Europe/Paris]"}, "to": {"!tuple": [null, 1]}}'
        )
        self.assertEqual(typed_json.dumps(value), text)
        self.assertEqual(typed_json.loads(text), value)

    def test_script_classes_use_their_import_names(self):
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "shop.py").write_text(
                "import dataclasses\n"
                "from onceflight import typed_json\n"
                "@dataclasses.dataclass\n"
                "class Receipt:\n"
                "    order: int\n"
                "if __name__ == '__main__':\n"
                "    text = typed_json.dumps(Receipt(7))\n"
                "    assert typed_json.loads(text) == Receipt(7)\n"
                "    print(text)\n"
            )
            path = os.pathsep.join([folder, *sys.path])
            text = subprocess.check_output(
                [sys.executable, f"{folder}/shop.py"], env={**os.environ, "PYTHONPATH": path}
            )
            with mock.patch.object(sys, "path", [folder, *sys.path]):
                shop = importlib.import_module("shop")
            self.addCleanup(sys.modules.pop, "shop")
            self.assertEqual(typed_json.loads(text), shop.Receipt(7))

    def test_unreadable_values_are_not_written(self):
        @dataclasses.dataclass
        class Local:
            a: int

        for value in (object(), Local(1), enum.Enum("Local", "A").A, [Receipt], {1: {2: self}}):
            with self.subTest(value), self.assertRaises(TypeError):
                typed_json.dumps(value)
        local = namedtuple("Local", "a")(1)
        self.assertEqual(typed_json.loads(typed_json.dumps(local)), (1,))
        self.assertEqual(typed_json.loads(typed_json.dumps((enum.IntEnum("Local", "A").A,))), (1,))

    def test_changed_class_is_migrated_or_outdated(self):
        text = typed_json.dumps(Receipt(1, None))
        older = text.replace(', "lines": [], "note": ""', "")
        self.assertNotEqual(older, text)
        self.assertEqual(typed_json.loads(older), Receipt(1, None))
        with self.assertRaisesRegex(TypeError, "has no total"):
            typed_json.loads(older.replace(', "total": null', ""))

    def test_reading_runs_no_user_code(self):
        for text in (
            '!{"!dataclass": ["subprocess:Popen", {"args": "true"}]}',
            '!{"!dataclass_columns": ["subprocess:Popen", {"args": ["true"]}]}',
            '!{"!tuple": ["subprocess:Popen", "true"]}',
            '!{"!enum": ["os:environ", "PATH"]}',
            '!{"!dataclass": ["antigravity:Any", {}]}',
            '!{"!unknown": 1}',
        ):
            with self.subTest(text), mock.patch("subprocess.Popen.__init__", self.fail):
                with self.assertRaises((TypeError, KeyError)):
                    typed_json.loads(text)


def many(value):
    return [value] * MIN_TAGGED_LIST


class LongLists(unittest.TestCase):
    """Tests lists whose items share one tag."""

    def assert_round_trips(self, value):
        read = typed_json.loads(typed_json.dumps(value))
        self.assertEqual((read, repr(read)), (value, repr(value)))
        return read

    def test_values_round_trip(self):
        for value in TYPED + PLAIN:
            with self.subTest(value):
                self.assert_round_trips(many(value))
                self.assert_round_trips(many(Page(value)))
                self.assert_round_trips([*many(value), None])

    def test_other_containers_round_trip(self):
        days = [date(2026, 1, day) for day in range(1, 20)]
        for container in (set, frozenset, tuple, deque, lambda keys: dict(zip(keys, reversed(keys)))):
            self.assertEqual(typed_json.loads(typed_json.dumps(container(days))), container(days))

    def test_stored_format_is_stable(self):
        rows = [Page(Receipt(number, Decimal(number), Access(1 + number % 2))) for number in range(8)]
        members = [{"!enum": [f"{__name__}:Access", name]} for name in ("READ", "WRITE")]
        columns = {
            "order": [1, 2, 3, 4, 5, 6, 7, 8],
            "total": {"!each": ["!decimal", ["0", "1", "2", "3", "4", "5", "6", "7"]]},
            "lines": {"!indexed": [members, [0, 1] * 4]},
            "note": [""] * 8,
        }
        receipts = {"!dataclass_columns": [f"{__name__}:Receipt", columns]}
        text = "!" + json.dumps({"!dataclass_columns": [f"{__name__}:Page", {"items": receipts}]})
        self.assertEqual(typed_json.dumps(rows), text)
        self.assertEqual(typed_json.loads(text), rows)

    def test_rows_with_a_tag_each_are_read(self):
        text = "!" + json.dumps(many({"!dataclass": [f"{__name__}:Page", {"items": {"!decimal": "1.5"}}]}))
        self.assertEqual(typed_json.loads(text), many(Page(Decimal("1.5"))))

    def test_row_keeps_an_attribute_that_the_others_lack(self):
        rows = [*many(Page([])), Page([])]
        rows[-1].cursor = 7
        read = self.assert_round_trips(rows)
        self.assertEqual(list(map(vars, read)), list(map(vars, rows)))

    def test_changed_class_is_migrated_or_outdated(self):
        def stored(**columns):
            return "!" + json.dumps({"!dataclass_columns": [f"{__name__}:Receipt", columns]})

        first, second = typed_json.loads(stored(order=[2, 3], total=[None, None]))
        self.assertEqual([first, second], [Receipt(1, None), Receipt(2, None)])
        self.assertIsNot(first.lines, second.lines)
        with self.assertRaisesRegex(typed_json.Outdated, "has no total"):
            typed_json.loads(stored(order=[2, 3]))

    def test_cycle_is_rejected_without_copying_the_rows_at_each_level(self):
        rows = []
        rows += [Page(rows) for _ in range(2000)]
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.assertRaises(RecursionError, typed_json.dumps, rows)
        _, peak = tracemalloc.get_traced_memory()
        self.assertLess(peak, 2_000_000)


class Stored(Sqlite, unittest.TestCase):
    def test_bytes_are_stored_unencoded(self):
        value = [b"\x00\xff", {"a": bytearray(b"x")}]
        record = b'!!\x29\0\0\0[{"!bytes": 2}, {"a": {"!bytearray": 1}}]\x00\xffx'
        for serializer in (typed_json, typed_json.exact):
            table = self.table(serializer=serializer)
            key = self.key()
            table.run(key, lambda: value)
            self.assertEqual(table.begin(key).data, record)
        self.assertEqual(repr(typed_json.loads(record)), repr(value))

    def test_damaged_attachments_are_unreadable(self):
        table = self.table()
        record = b'!!\x0d\0\0\0{"!bytes": 2}ab'
        self.assertEqual(typed_json.loads(record), b"ab")
        for damaged in (record[:-1], record + b"c", record[:4], b'!{"!bytes": 2}'):
            key = self.key()
            table.begin(key).complete(damaged)
            with self.subTest(damaged), self.assertRaises(Unreadable):
                table.run(key, self.fail)

    def test_leader_gets_a_copy_of_its_floats_without_parsing_them(self):
        table = self.table()
        embedding = [0.1, -0.0, 5e-324, float("inf")]
        with mock.patch.object(typed_json, "loads", self.fail):
            read = table.run("k", lambda: embedding)
        self.assertIsNot(read, embedding)
        self.assertEqual(repr(read), repr(table.run("k", self.fail)))

    def test_large_values_round_trip(self):
        table = self.table()
        for number, value in enumerate([os.urandom(200_000), "ü" * 200_000, ("x" * 200_000,)]):
            table.run(number, lambda: value)
            read = table.run(number, self.fail)
            self.assertTrue(read == value and type(read) is type(value))

    def test_hit_copies_large_bytes_once(self):
        table = self.table()
        size = 1_000_000
        table.run("k", lambda: bytes(size))
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        table.run("k", self.fail)
        _, peak = tracemalloc.get_traced_memory()
        self.assertLess(peak, 1.5 * size)

    def test_leader_and_followers_get_equal_values(self):
        table = self.table()
        for number, value in enumerate(TYPED):
            self.assertEqual(table.run(number, lambda: value), value)
            self.assertEqual(self.table().run(number, self.fail), value)

    def test_missing_enum_is_computed_again_only_with_the_default_key(self):
        for options, expected in (({}, "new"), ({"key": str}, "paid")):
            results = iter([Status.PAID, "new"])
            status = dedupe(self.table(completed_ttl=60), scope=self.key(), **options)(lambda order: next(results))
            status(7)
            with mock.patch.dict(globals(), Status=None):
                self.assertEqual(status(7), expected)

    def test_json_module_returns_plain_json_types(self):
        table = self.table(serializer=json)
        self.assertEqual(table.run("k", lambda: (1, 2)), [1, 2])


CHANGED = (
    ({enum.IntEnum("Local", "A").A: 1}, "a value of type Local comes back as int"),
    (namedtuple("Local", "a")(1), "a value of type Local comes back as tuple"),
    (Counter("a"), "a value of type Counter comes back as dict"),
    ({(1,): Counter("a")}, "a value of type Counter comes back as dict"),
    (Receipt(6, None, [OrderedDict()]), "a value of type OrderedDict comes back as dict"),
    (Blob(b"a"), "a value of type Blob comes back as bytes"),
    (Instant(2026, 1, 1), "a value of type Instant comes back as datetime"),
    (many(Page(Instant(2026, 1, 1))), "a value of type Instant comes back as datetime"),
    (datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET")), "the time zone CET comes back as UTC.01:00"),
)


class Changed(Sqlite, unittest.TestCase):
    def test_changed_type_warns(self):
        table = self.table()
        for number, (value, change) in enumerate([*CHANGED, *((value, "") for value in TYPED)]):
            with self.subTest(value), warnings.catch_warnings(record=True) as caught:
                warnings.simplefilter("always")
                table.run(number, lambda: value)
                self.assertEqual([each.filename for each in caught], [__file__] if change else [])
                self.assertRegex("".join(str(each.message) for each in caught), f"{change}.*exact" if change else "^$")

    def test_warning_is_shown_once_per_line(self):
        @dedupe(self.table(), key=lambda number: number)
        def names(number):
            return OrderedDict(name="Ann")

        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("default")
            for number in range(3):
                names(number)
            names(4)
        self.assertEqual([each.filename for each in caught], [__file__] * 2)

    def test_explicit_serializer_does_not_warn(self):
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            self.assertEqual(self.table(serializer=json).run("k", lambda: {7: (1,)}), {"7": [1]})

    def test_exact_serializer_preserves_or_rejects(self):
        table = self.table(serializer=typed_json.exact)
        for value in (*TYPED, *PLAIN, {7: "a"}, [{"paid": {None: 1}}], Status.PAID, {Status.PAID: 1}, [Size.SMALL]):
            with self.subTest(value):
                key = self.key()
                read = table.run(key, lambda: value)
                self.assertEqual((read, repr(read)), (value, repr(value)))
                self.assertEqual(self.table().run(key, self.fail), value)  # The default serializer can read it too.
        for value in (Counter("a"), [OrderedDict()], Instant(2026, 1, 1)):
            with self.subTest(value), self.assertRaisesRegex(TypeError, "comes back as"):
                typed_json.exact.dumps(value)
        with self.assertWarnsRegex(RuntimeWarning, "only this caller gets the result.*Blob comes back as bytes"):
            table.run(self.key(), Blob)


class Exact(unittest.TestCase):
    """Tests values that plain JSON would change silently."""

    def test_value_round_trips_unchanged(self):
        for value in (
            {1: 10, "1": 20},
            {True: 1, "true": 2},
            Markup("<b>"),
            [Markup("<i>"), (1,)],
            {"a": {None: 1, "null": 2}},
        ):
            with self.subTest(value):
                read = typed_json.loads(typed_json.dumps(value))
                self.assertEqual((read, repr(read)), (value, repr(value)))
        self.assertIs(type(typed_json.loads(typed_json.dumps({"page": Markup("<b>")}))["page"]), Markup)

    def test_round_trip_is_independent_of_sibling_values(self):
        for other in (1, (1,), Markup("<b>"), {1: 10, "1": 20}):
            self.assertEqual(typed_json.loads(typed_json.dumps([other, {7: "a"}]))[1], {7: "a"})

    def test_value_that_cannot_round_trip_is_rejected(self):
        instant = Instant(2026, 1, 1)
        self.assertEqual(typed_json.loads(typed_json.dumps(instant)), datetime(2026, 1, 1))
        instant.nanoseconds = 5
        foreign_path = PurePosixPath if isinstance(Path(), PureWindowsPath) else PureWindowsPath
        for value in (
            instant,
            time(12, tzinfo=ZoneInfo("Europe/Berlin")),
            Form(tag=["a", "b"]),
            foreign_path("c:/a"),
        ):
            with self.assertRaisesRegex(TypeError, "can't write"):
                typed_json.dumps(value)


if __name__ == "__main__":
    unittest.main()
