"""Records of `@dedupe` functions: default keys, the Pydantic and numpy encodings, and the guards of `renew`."""

from __future__ import annotations

import unittest
from collections import deque
from collections.abc import Callable
from contextlib import closing
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from ipaddress import ip_address, ip_network
from pathlib import Path, PosixPath
from typing import Generic, TypeVar
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy
from fixtures import DAY, Mysql, Postgres, Redis, RedisCluster, Sqlite, Store, crash, in_child
from pydantic import BaseModel, HttpUrl, PrivateAttr
from tables import EVERY_BYTE, Order, Point, Size, executed

from onceflight import Table, dedupe

Item = TypeVar("Item")


# The fixtures refer to these classes and functions by their module and name.
class Customer(BaseModel, extra="allow"):
    name: str
    site: HttpUrl
    since: date = date(2020, 2, 29)
    _visits: int = PrivateAttr(default=3)


class Page(BaseModel, Generic[Item]):
    items: list[Item]


ADA = Customer(name="Ada", site="https://example.com/ada", rank=1)
VALUES = {
    "model": ADA,
    "generic model": Page[Customer](items=[ADA]),
    "arrays": [numpy.arange(6, dtype="<i4").reshape(2, 3), numpy.array([0.5, numpy.inf], dtype="<f4")],
    "scalar": numpy.float32(1.5),
    "deque": deque([1, (2,)], maxlen=5),
    "addresses": [ip_address("192.0.2.1"), ip_network("2001:db8::/32")],
}
ARGUMENTS = [
    None,
    True,
    7,
    -(2**70),
    2.5,
    'é\0"',
    EVERY_BYTE,
    "k" * 5000,
    (1, "1", 1.0),
    [0.1, -0.0, 1e300, 3, None, False],
    [{"role": "user", "content": "hello"}, {"b": [1.5, 2], "a": {}}],
    {1: "number", "1": "text"},
    {"a", "b"},
    Decimal("1.10"),
    UUID(int=7),
    Path("/orders/7"),
    date(2020, 2, 29),
    timedelta(1, 2, 3),
    datetime(2020, 2, 29, 1, 2, tzinfo=timezone.utc),
    datetime(2021, 2, 28, 1, 2, tzinfo=ZoneInfo("Europe/Berlin")),
    Size.LARGE,
    Order("tea", Point(1, 2)),
    ADA,
    numpy.arange(3, dtype="<i4"),
]
WORK: dict[str, Callable[[], object]] = {"next": executed}


def load(argument: object, region: str = "eu", *more: object, **options: object) -> object:
    return WORK["next"]()


def calls(table: Table) -> list[Callable[[], object]]:
    """Returns one call for each default key in the fixtures."""
    function = dedupe(table, ttl=DAY)(load)
    return [
        *(lambda argument=argument: function(argument) for argument in ARGUMENTS),
        lambda: function(7, "us", 8, limit=9),
        lambda: dedupe(table, ttl=DAY, version=2)(load)(7),
    ]


def renewed(table: Table) -> Callable[..., object]:
    return dedupe(table, ttl=DAY, stale_for=DAY)(load)


def write_records(url: str) -> None:
    with Table(url, scope="values") as table:
        for name, value in VALUES.items():
            table.run(name, lambda value=value: value)
    with Table(url, scope="keys") as table:
        for number, call in enumerate(calls(table)):
            WORK["next"] = lambda number=number: number
            assert call() == number


def crash_in_renew(url: str) -> None:
    """Leaves the guard of a renewal that never ends."""
    function = renewed(Table(url, scope="guards"))
    WORK["next"] = lambda: "old"
    function("price")
    WORK["next"] = crash
    function.renew("price")


def write(release: str) -> None:
    for kind in (Sqlite, Postgres, Mysql, Redis, RedisCluster):
        with closing(kind()) as store:
            in_child(lambda: write_records(store.url))
            in_child(lambda: crash_in_renew(store.url), crashes=True)
            store.save(f"{release}/functions")


class Checks:
    kind: type[Store]

    @classmethod
    def setUpClass(cls) -> None:
        cls.store = cls.kind()
        cls.addClassCleanup(cls.store.close)
        cls.store.load("182a19c/functions")

    def table(self, scope: str) -> Table:
        table = Table(self.store.url, scope=scope, store_timeout=120)
        self.addCleanup(table.close)
        return table

    def test_values_keep_their_types(self) -> None:
        table = self.table("values")
        # A numpy number is stored as the equal Python number.
        for name, value in {**VALUES, "scalar": 1.5}.items():
            self.assertEqual(repr(table.run(name, executed)), repr(value))
        self.assertEqual(table.run("model", executed), ADA)

    # A key contains the module of a path's class, which Python 3.13 names differently from the Python that wrote the
    # fixtures. ffi-tests/python/test_key_vectors.py pins the key of each version.
    @mock.patch.object(PosixPath, "__module__", "pathlib")
    def test_default_keys_are_encoded_as_before(self) -> None:
        for number, call in enumerate(calls(self.table("keys"))):
            self.assertEqual(call(), number)

    def test_guard_of_a_crashed_renewal_does_not_block_the_next(self) -> None:
        function = renewed(self.table("guards"))
        self.assertEqual(function("price"), "old")
        with mock.patch.dict(WORK, next=lambda: "new"):
            self.assertEqual(function.renew("price"), "new")
        self.assertEqual(function("price"), "new")


class InSqlite(Checks, unittest.TestCase):
    kind = Sqlite


class InPostgres(Checks, unittest.TestCase):
    kind = Postgres


class InMysql(Checks, unittest.TestCase):
    kind = Mysql


class InRedis(Checks, unittest.TestCase):
    kind = Redis


class InRedisCluster(Checks, unittest.TestCase):
    kind = RedisCluster
