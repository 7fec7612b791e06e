"""Results with unencoded bytes after `!!`, lists that are stored as columns, and enums with their equal value."""

from __future__ import annotations

import enum
import sqlite3
import sys
import unittest
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from functools import partial
from unittest import mock

import numpy
from fixtures import Sqlite, in_child
from pydantic import BaseModel
from tables import EVERY_BYTE, executed

from onceflight import Table

ROWS = range(8)
"""The shortest list that is stored as columns."""


# The fixture refers to these classes by their module and name.
class Status(str, enum.Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass(frozen=True)
class Line:
    number: int
    price: Decimal
    status: Status


class Customer(BaseModel):
    name: str
    since: date
    note: str = "none"


RESULTS = {
    b'"!bytes"': EVERY_BYTE,
    b'"!bytearray"': {"parts": [bytearray(b"\xff"), b"", b"!!"], "text": "é"},
    b'"!ndarray"': numpy.arange(6, dtype="<i2").reshape(2, 3),
    b'"!dataclass_columns"': [Line(row, Decimal(row) / 4, Status.PAID) for row in ROWS],
    b'"!pydantic_columns"': [Customer(name=f"customer {row}", since=date(2020, 2, 1 + row)) for row in ROWS],
    b'"!each"': [date(2020, 2, 1 + row) for row in ROWS],
    b'"!indexed"': [Status.PAID if row % 3 else Status.OPEN for row in ROWS],
    b'"!dict"': {7: 12, 8: 3},
    b'"!enum"': Status.PAID,
}
"""Each result's key is a tag that its record contains."""


def write_records(url: str) -> None:
    with Table(url) as table:
        for tag, result in RESULTS.items():
            table.run(tag, lambda: result)


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_records, store.url))
        with closing(sqlite3.connect(store.path)) as database:
            bodies = dict(database.execute("SELECT key, body FROM onceflight_records"))
        assert all(tag in bodies[tag] for tag in RESULTS), bodies
        store.save(f"{release}/compact_values")


class CompactValues(unittest.TestCase):
    def setUp(self) -> None:
        store = Sqlite()
        self.addCleanup(store.close)
        store.load("d346592/compact_values")
        self.table = Table(store.url)
        self.addCleanup(self.table.close)

    def test_results_are_replayed_with_their_types(self) -> None:
        for tag, result in RESULTS.items():
            with self.subTest(tag):
                self.assertEqual(repr(self.table.run(tag, executed)), repr(result))

    def test_member_of_a_missing_enum_is_replayed_as_its_value(self) -> None:
        with mock.patch.object(sys.modules[__name__], "Status", None):
            self.assertEqual(repr(self.table.run(b'"!enum"', executed)), "'paid'")
