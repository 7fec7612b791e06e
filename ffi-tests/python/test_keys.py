"""Tests the accepted types and the encodings of keys, principals, payloads and responses."""

import enum
import sys
import uuid
from collections import OrderedDict, defaultdict
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from functools import cached_property
from numbers import Integral
from pathlib import Path
from types import ModuleType, SimpleNamespace
from unittest import TestCase, main, mock

from onceflight import Table, dedupe, fingerprint, request_key
from onceflight._common.keys import to_key
from onceflight._values.names import shortened, to_name
from onceflight.wsgi import Idempotency

from stores import Sqlite, on_every_store
from support import onceflight

ID = uuid.UUID("12345678-1234-5678-1234-567812345678")


class Text(str):
    pass


class Colour(str, enum.Enum):
    RED = "red"


class Size(enum.IntEnum):
    SMALL = 1


class Plain(enum.Enum):
    ONE = 1


class Foreign:
    """An integer of another library, such as numpy's."""

    def __int__(self):
        return 7


Integral.register(Foreign)

# Stored records are found by these bytes.
KEYS = [
    ("ü", b"\xc3\xbc"),
    (b"\xff\0", b"\xff\0"),
    (bytearray(b"k"), b"k"),
    (memoryview(b"k"), b"k"),
    ("", b""),
    (Text("k"), b"k"),
    (Colour.RED, b"red"),
    (0, b"\xffint:0"),
    (-7, b"\xffint:-7"),
    (1_745_000_000_000_000_000_000, b"\xffint:1745000000000000000000"),
    (Size.SMALL, b"\xffint:1"),
    (Foreign(), b"\xffint:7"),
    (ID, b"\xffuuid:12345678123456781234567812345678"),
    ((), b"\xfftuple:"),
    (("ann", 7), b"\xfftuple:3:ann6:\xffint:7"),
    (("a", ("b", b"c")), b"\xfftuple:1:a13:\xfftuple:1:b1:c"),
]


@dataclass
class Question:
    text: str


VALUES = [
    (True, b"\xffTrue"),
    (1.5, b"\xfffloat:3:1.5"),
    ("\udcff", b"\xed\xb3\xbf"),
    (date(2026, 5, 7), b"\xffdate:10:2026-05-07"),
    (["a", None], b"\xfflist:1:a5:\xffNone"),
    ({"b", "a"}, b"\xffset:1:a1:b"),
    ({"b": None, "a": "x"}, b"\xffdict:13:\xfftuple:1:a1:x17:\xfftuple:1:b5:\xffNone"),
    (Plain.ONE, b"\xffenum:15:test_keys:Plain3:ONE"),
    (Question("a"), b"\xffdataclass:18:test_keys:Question25:\xffdict:16:\xfftuple:4:text1:a"),
]

INVALID_KEYS = [True, 1.5, None, Plain.ONE, {1: 2}, [1], {1}, object(), int, ("a", None), ("a", (True,))]


class Keys(TestCase):
    def test_plain_key_encoding_is_stable(self):
        for key, expected in KEYS:
            with self.subTest(key=key):
                self.assertEqual(to_key(key), expected)

    def test_distinct_values_have_distinct_keys(self):
        keys = ["7", 7, ("7",), (7,), ("7", ""), ("", "7"), (("7",),), "12", ("1", "2"), ID, str(ID), ID.hex, ID.int]
        self.assertEqual(len({to_key(key) for key in keys}), len(keys))

    def test_principals_and_fields_accept_only_plain_keys(self):
        for key in INVALID_KEYS:
            for call in (lambda: fingerprint(key), lambda: request_key("GET", "/", [("Accept", key)])):
                with self.subTest(key=key), self.assertRaisesRegex(TypeError, "[Pp]ass .*text"):
                    call()

    def test_non_values_are_rejected_everywhere(self):
        itself = []
        itself.append(itself)
        with Table() as table:
            for key in (
                None,
                ("a", None),
                object(),
                lambda: 1,
                [object()],
                itself,
                self.fail,
                SimpleNamespace(a=lambda: 1),
            ):
                calls = [
                    lambda: table.run(key, self.fail),
                    lambda: table.begin(key),
                    lambda: table.forget(key),
                    lambda: dedupe(table, key=lambda it: (1, it))(self.fail)(key),
                ]
                if key is not None:
                    calls.append(lambda: table.begin("k", fingerprint=key))
                for call in calls:
                    with self.subTest(key=key), self.assertRaisesRegex(TypeError, "[Pp]ass .*text"):
                        call()
            self.assertEqual(table.stats().leads, 0)

    def test_value_encoding_is_stable(self):
        for key, expected in KEYS + VALUES:
            with self.subTest(key=key):
                self.assertEqual(to_name(key), expected)
        self.assertEqual(
            shortened(b"a" * 1_000_000),
            b"a" * 100 + b"\xffsha256:cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0",
        )

    def test_any_value_is_a_key_of_its_own(self):
        def values():
            chat = [{"role": "user", "content": "Tea?", "name": None}]
            return [
                *(key for key, _ in VALUES), 1, "1", "1.5", [1.5], (1.5,), {1.5}, [], chat, chat * 2,
                datetime(2026, 5, 7),
                Decimal("1.5"), Path("a"), "a", Question("b"), SimpleNamespace(a=1), SimpleNamespace(a=2), range(3),
            ]  # fmt: skip

        with Table(completed_ttl=60) as table:
            for number, key in enumerate(values()):
                self.assertEqual(table.run(key, lambda: number, fingerprint=key), number, key)
            for number, key in enumerate(values()):
                self.assertEqual(table.run(key, self.fail, fingerprint=key), number, key)

    def test_function_keys_do_not_collide_with_table_keys(self):
        with Table(completed_ttl=60) as table:
            find = dedupe(table, key=lambda what: what)(lambda what: f"rows of {what}")
            for what in (7, "7", 70_000, ID, ("ann", 7)):
                self.assertEqual(find(what), f"rows of {what}")
                self.assertEqual(table.run(what, lambda: "elsewhere"), "elsewhere")

    def test_function_key_can_be_a_dict(self):
        with Table(completed_ttl=60) as table:
            search = dedupe(table, key=lambda **filters: filters)(lambda **filters: filters)
            red = {"colour": "red", "size": 1}
            self.assertIs(search(size=1, colour="red"), search(**red))
            for other in (
                {"colour": "blue", "size": 1},
                {"colour": "red"},
                {"red": "colour", "size": 1},
                {"size": "1"},
            ):
                self.assertEqual(search(**other), other)
            options = [True, False, None, 1, 0, "", "True", "None"]
            for option in options:
                self.assertEqual(search(option=option), {"option": option})
            self.assertEqual(table.stats().leads, 5 + len(options))

    def test_integers_are_distinct_fingerprints(self):
        with Table(completed_ttl=60) as table:
            table.begin("k", fingerprint=7).complete(b"paid")
            self.assertEqual(table.begin("k", fingerprint=7).data, b"paid")
            with self.assertRaises(onceflight.Mismatch):
                table.begin("k", fingerprint="7")

    def test_a_principal_may_be_a_number(self):
        http = Idempotency(lambda environ, start: [], "memory:", principal=lambda environ: 7)
        names = {http.name_of("k", "/", principal=principal) for principal in (7, "7", b"\0" * 7, 10**18, ID)}
        self.assertEqual(len(names), 5)


class Dated(Question):
    def __init__(self, text, day):
        self.text, self.day = text, day


@dataclass(eq=False)
class Connection:
    host: str


@dataclass
class Query:
    text: str
    at: int = field(compare=False)

    @cached_property
    def words(self):
        return self.text.split()


@dataclass
class Strict(Query):
    def __eq__(self, other):
        return (self.text, self.at) == (other.text, other.at)


class Money(Decimal):
    __slots__ = ("currency",)


class Rows(list):
    pass


class Filters(dict):
    def __eq__(self, other):
        return self.user == other.user and super().__eq__(other)


def with_attributes(value, **attributes):
    for name, item in attributes.items():
        setattr(value, name, item)
    return value


class Equality(TestCase):
    def test_same_class_name_in_two_modules_is_distinct(self):
        names = set()
        for module in (ModuleType("users"), ModuleType("orders")):
            module.Id = with_attributes(make_dataclass("Id", ["number"]), __module__=module.__name__)
            module.Kind = enum.Enum("Kind", "NEW", module=module.__name__)
            with mock.patch.dict(sys.modules, {module.__name__: module}):
                names |= {to_name(module.Id(1)), to_name(module.Kind.NEW)}
        self.assertEqual(len(names), 4)

    def test_key_includes_all_state(self):
        for make in (
            lambda it: Dated("a", it),
            lambda it: with_attributes(Question("a"), token=it),
            lambda it: Strict("a", it),
            lambda it: with_attributes(Money(1), currency=it),
            lambda it: with_attributes(Rows(), page=it),
            lambda it: with_attributes(Filters(a=1), user=it),
            lambda it: [OrderedDict.fromkeys([it, 3 - it])],
            lambda it: Decimal(10**40 + it),
        ):
            with self.subTest(make(1)):
                self.assertEqual(to_name(make(1)), to_name(make(1)))
                self.assertNotEqual(to_name(make(1)), to_name(make(2)))

    def test_indistinguishable_values_are_rejected(self):
        for key in (Connection("a"), make_dataclass("Id", ["number"])(1), enum.Enum("Kind", "NEW").NEW):
            with self.subTest(key), self.assertRaisesRegex(TypeError, "pass .*text"):
                to_name(key)

    def test_equal_values_are_one_key(self):
        used = Query("a b", 1)
        self.assertEqual(used.words, ["a", "b"])
        for one, other in (
            (used, Query("a b", 2)),
            (Decimal("10"), Decimal("10.00")),
            (Decimal("0"), Decimal("-0.0")),
            (Path("a"), Path("a/.")),
        ):
            with self.subTest(one):
                self.assertEqual(to_name(one), to_name(other))

    def test_a_decimal_keeps_its_sign(self):
        self.assertNotEqual(to_name(Decimal("9.90")), to_name(Decimal("-9.90")))

    def test_equal_sets_are_one_key_in_any_order(self):
        # These numbers collide in a small hash table, so their order depends on which is inserted first.
        numbers = [0, 1024]
        one, other = set(numbers), set(reversed(numbers))
        self.assertNotEqual(list(one), list(other))
        self.assertEqual(to_name(one), to_name(other))

    def test_dicts_of_earlier_releases_keep_their_bytes(self):
        for key in (OrderedDict(b=None, a="x"), defaultdict(list, a="x", b=None)):
            self.assertEqual(to_name(key), b"\xffdict:13:\xfftuple:1:a1:x17:\xfftuple:1:b5:\xffNone")


@on_every_store
class Lengths(Sqlite, TestCase):
    def test_keys_and_fingerprints_may_have_any_length(self):
        for table in (Table(completed_ttl=60), self.table()):
            length = dedupe(table, key=str, fingerprint=str, scope=self.key())(
                lambda text: calls.append(1) or len(text)
            )
            for text in (self.key() * times for times in (2000, 2048, 2049, 100_000)):
                calls = []
                self.assertEqual([length(each) - len(text) for each in (text, text + ".", text)], [0, 1, 0])
                length.forget(text)
                length(text)
                self.assertEqual(len(calls), 3)
                table.begin(text).complete(b"read")
                self.assertEqual(table.begin(text).data, b"read")

    def test_explicit_max_key_len_is_enforced(self):
        table, key = self.table(max_key_len=100_000), self.key() * 3000
        table.run(key, lambda: 1)
        self.assertEqual(table.look_up(key).key, key.encode())
        with self.assertRaises(onceflight.TooLarge):
            table.run(key * 2, self.fail)


class Contents(TestCase):
    def test_response_accepts_bytes(self):
        with Table(completed_ttl=60) as table:
            for number, data in enumerate([b"paid", bytearray(b"paid"), memoryview(b"paid")]):
                table.begin(number).complete(data)
                self.assertEqual(table.begin(number).data, b"paid")
            table.begin("copy").complete(table.begin(0))  # A Response is accepted too.
            self.assertEqual(table.begin("copy").data, b"paid")

    def test_response_rejects_other_types(self):
        with Table() as table, table.begin("k") as lead:
            for data in (7, "paid", [1, 2], {1: 2}, None, 1.5):
                for settle in (lead.complete, lead.cancel_with, lead.abandon_with, lead.checkpoint):
                    with self.subTest(data=data, settle=settle), self.assertRaisesRegex(TypeError, "pass bytes"):
                        settle(data)
                with self.assertRaisesRegex(TypeError, "pass bytes"):
                    lead.complete_for(1, data)
            with self.assertRaisesRegex(TypeError, r"data\.encode\(\)"):
                lead.complete("paid")
            self.assertFalse(lead.settled)
            lead.complete(b"paid")


if __name__ == "__main__":
    main()
