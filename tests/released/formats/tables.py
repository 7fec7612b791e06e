"""Records of a Python `Table` in every state and encoding, with their auxiliary records and indexes."""

from __future__ import annotations

import enum
import math
import pickle
import unittest
import warnings
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from subprocess import CompletedProcess
from typing import NamedTuple, NoReturn
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo

from fixtures import DAY, STORED, Mysql, Postgres, Redis, RedisCluster, Sqlite, Store, crash, in_child
from markupsafe import Markup

from onceflight import Lead, Mismatch, NotKept, Table, Unknown, dedupe, typed_json

EVERY_BYTE = bytes(range(256))


# The fixtures refer to these classes by their module and name.
class Size(str, enum.Enum):
    LARGE = "large"


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: int


@dataclass(frozen=True)
class Order:
    item: str
    at: Point


VALUES = {
    "json": {"text": "é\0", "list": [None, True, 1, 2.5]},
    "tuples": [(1, (2,)), Point(1, 2)],
    "colliding keys": {1: "number", "1": "text", "!set": "not a tag"},
    "html": Markup("<b>tea</b>"),
    "sets": [{1}, frozenset({2})],
    "bytes": [EVERY_BYTE, bytearray(b"\xff")],
    "numbers": [Decimal("1.10"), Fraction(1, 3), 1 + 2j],
    "times": [date(2020, 2, 29), time(1, 2, tzinfo=timezone.utc), timedelta(1, 2, 3), datetime(2020, 2, 29, 1, 2)],
    "zoned": datetime(2020, 2, 29, 1, 2, tzinfo=ZoneInfo("Europe/Berlin")),
    "uuid": UUID(int=7),
    "path": Path("/orders/7"),
    "process": CompletedProcess(["true"], 0, b"out", None),
    "classes": [Order("tea", Point(1, 2)), Rights.READ | Rights.WRITE, Size.LARGE],
}
EXACT = {7: Size.LARGE, (1, 2): None}
KEYS = ["é", EVERY_BYTE, 7, ("order", 7, 2.5), UUID(int=7), date(2020, 2, 29), Order("tea", Point(1, 2)), "k" * 5000]
PAYLOAD = {"cents": 100, "to": ["Ada"]}


class Refusing:
    """A serializer that cannot write anything."""

    def dumps(self, value: object) -> NoReturn:
        raise TypeError("not a dataframe")

    loads = dumps


SOURCE = {"result": "old"}


def load(day: date, region: str = "eu") -> str:
    return SOURCE["result"]


def decorated(table: Table) -> list:
    return [dedupe(table, key=lambda day, region="eu": (day, region), **it)(load) for it in ({}, {"version": 2})]


def fail() -> NoReturn:
    raise ValueError("the bank timed out")


def write_records(url: str) -> None:
    warnings.simplefilter("ignore", RuntimeWarning)  # Some results are meant to be rejected.
    with Table(url, scope="values") as table:
        for name, value in VALUES.items():
            table.run(name, lambda value=value: value)
        table.run("exact", lambda: EXACT, serializer=typed_json.exact)
        table.run("fallback", lambda: 7, serializer=Refusing())
        table.run("not kept", object)
    with Table(url, scope="keys") as table:
        for number, key in enumerate(KEYS):
            table.run(key, lambda number=number: number, fingerprint=PAYLOAD)
        table.run_many(["a", "b"], lambda keys: [key * 2 for key in keys])
        for function in decorated(table):
            function(date(2020, 2, 29))
    with Table(url, scope="expiry") as table:
        table.run("stale", lambda: "old", ttl=60, stale_for=DAY)
        for name, ttl in [("expired", 0.001), ("for a day", DAY), ("for ever", math.inf)]:
            table.run(name, lambda: "old", ttl=ttl)
    with Table(url, scope="states") as table:
        table.begin("completed").complete(EVERY_BYTE, status=-7)
        for name, end in [("cancelled", Lead.cancel), ("abandoned", Lead.abandon)]:
            lead = table.begin(name)
            lead.checkpoint(EVERY_BYTE)
            end(lead)
    with Table(url, scope="payments", at_most_once=True) as table, suppress(ValueError):
        table.run("failed", fail)


def write(release: str) -> None:
    for kind in (Sqlite, Postgres, Mysql, Redis, RedisCluster):
        with closing(kind()) as store:
            in_child(lambda: write_records(store.url))
            in_child(lambda: Table(store.url, scope="payments", at_most_once=True).run("lost", crash), crashes=True)
            store.save(f"{release}/tables")

    def write_pickle() -> None:
        with closing(Sqlite()) as store, Table(store.url, scope="values", completed_ttl=DAY) as table:
            # Protocol 0 stores no lengths, so the URL can be replaced.
            text = pickle.dumps(table, protocol=0).decode().replace(store.url, "URL")
        (STORED / release / "table.pickle").write_text(text)

    in_child(write_pickle)


def executed() -> NoReturn:
    raise AssertionError("the work was executed again")


class Checks:
    kind: type[Store]

    @classmethod
    def setUpClass(cls) -> None:
        cls.store = cls.kind()
        cls.addClassCleanup(cls.store.close)
        cls.store.load("5f91736/tables")

    def table(self, scope: str, **options: object) -> Table:
        table = Table(self.store.url, scope=scope, store_timeout=120, **options)
        self.addCleanup(table.close)
        return table

    def test_values_keep_their_types(self) -> None:
        table = self.table("values")
        for name, value in {**VALUES, "exact": EXACT}.items():
            self.assertEqual(repr(table.run(name, executed)), repr(value))

    def test_results_that_the_serializer_rejected_are_not_recomputed(self) -> None:
        table = self.table("values")
        self.assertEqual(table.run("fallback", executed, serializer=Refusing()), 7)
        self.assertRaises(NotKept, table.run, "not kept", executed)

    def test_keys_and_fingerprints_are_encoded_as_before(self) -> None:
        table = self.table("keys")
        for number, key in enumerate(KEYS):
            self.assertEqual(table.run(key, executed, fingerprint=PAYLOAD), number)
        self.assertRaises(Mismatch, table.run, KEYS[0], executed, fingerprint={"cents": 200})
        self.assertEqual(table.run_many(["a", "b"], lambda _: executed()), ["aa", "bb"])

    def test_decorated_functions_find_their_results(self) -> None:
        table = self.table("keys")
        before = table.stats().leads
        self.assertEqual([function(date(2020, 2, 29)) for function in decorated(table)], ["old", "old"])
        self.assertEqual(table.stats().leads, before)

    def test_renew_replaces_a_stored_result(self) -> None:
        with closing(self.kind()) as store, mock.patch.dict(SOURCE, result="new"):
            store.load("5f91736/tables")
            with Table(store.url, scope="keys", store_timeout=120) as table:
                function, day = decorated(table)[0], date(2020, 2, 29)
                self.assertEqual([function(day), function.renew(day)], ["old", "new"])
                SOURCE["result"] = "computed again"
                self.assertEqual(function(day), "new")

    def test_results_expire_as_requested(self) -> None:
        table = self.table("expiry")
        results = [table.run(name, lambda: "new") for name in ("expired", "for a day", "for ever")]
        self.assertEqual(results, ["new", "old", "old"])

    def test_stale_copy_is_served_while_it_is_renewed(self) -> None:
        with self.table("expiry").begin("stale", ttl=60, stale_for=DAY) as lead:
            self.assertEqual(lead.stale().data, b'"old"')
            self.assertEqual(self.table("expiry").run("stale", executed, ttl=60, stale_for=DAY), "old")
            lead.complete(b'"new"')

    def test_response_and_checkpoints_are_intact(self) -> None:
        table = self.table("states")
        response = table.begin("completed")
        self.assertEqual((response.status, response.data), (-7, EVERY_BYTE))
        for name in ("cancelled", "abandoned"):
            with table.begin(name) as lead:
                self.assertEqual((lead.details().attempt, lead.details().checkpoint), (2, EVERY_BYTE))
                lead.complete()

    def test_unknown_outcomes_stay_blocked(self) -> None:
        table = self.table("payments", at_most_once=True)
        for name in ("failed", "lost"):
            self.assertRaises(Unknown, table.run, name, executed)
        failures = {record.key: record.last_failure for record in table.undecided() if record.scope == b"payments"}
        self.assertEqual(set(failures), {b"failed", b"lost"})
        self.assertIn("the bank timed out", failures[b"failed"])

    def test_scope_lists_all_its_records(self) -> None:
        listed = {record.key.decode() for record in self.table("").list_scope("values")}
        self.assertEqual(listed, {*VALUES, "exact", "fallback", "not kept"})


class InSqlite(Checks, unittest.TestCase):
    kind = Sqlite

    def test_pickled_table_opens_with_its_options(self) -> None:
        text = (STORED / "5f91736/table.pickle").read_text().replace("URL", self.store.url)
        with pickle.loads(text.encode()) as table:
            self.assertEqual(table.run("uuid", executed), VALUES["uuid"])


class InPostgres(Checks, unittest.TestCase):
    kind = Postgres


class InMysql(Checks, unittest.TestCase):
    kind = Mysql


class InRedis(Checks, unittest.TestCase):
    kind = Redis

    def test_listing_uses_the_stored_index(self) -> None:
        """A listing that scanned all keys would hide a change in the index's format."""
        with closing(self.kind()) as store:
            store.load("5f91736/tables")
            for address in store.addresses:
                for key in store.call(address, "KEYS", store.prefix + b":scope:*"):
                    store.call(address, "DEL", key)
            with Table(store.url, store_timeout=120) as table:
                self.assertEqual(table.list_scope("values"), [])


class InRedisCluster(InRedis):
    kind = RedisCluster


class SqliteClocks(unittest.TestCase):
    """Within one boot, records expire by the clock of the boot. After a reboot, they expire by the wall clock."""

    def result(self, key: str, *, same_boot: bool, wall_clock_step: float) -> str:
        with closing(Sqlite(same_boot=same_boot)) as store:
            store.load("5f91736/tables", age=wall_clock_step)
            with Table(store.url, scope="expiry", store_timeout=120) as table:
                return table.run(key, lambda: "new")

    def test_wall_clock_step_has_no_effect_within_a_boot(self) -> None:
        self.assertEqual(self.result("for a day", same_boot=True, wall_clock_step=2 * DAY), "old")
        self.assertEqual(self.result("expired", same_boot=True, wall_clock_step=-DAY), "new")

    def test_wall_clock_decides_after_a_reboot(self) -> None:
        self.assertEqual(self.result("for a day", same_boot=False, wall_clock_step=2 * DAY), "new")
        self.assertEqual(self.result("for ever", same_boot=False, wall_clock_step=36500 * DAY), "old")
