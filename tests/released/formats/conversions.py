"""Results with integer dict keys and enums. Their types were stored only if another value needed tagged JSON."""

from __future__ import annotations

import enum
import unittest
import warnings
from contextlib import closing
from decimal import Decimal
from functools import partial

from fixtures import Sqlite, in_child
from tables import executed

from onceflight import Table


# The fixture refers to these classes by their module and name.
class Status(str, enum.Enum):
    PAID = "paid"


class Priority(enum.IntEnum):
    HIGH = 1


TAGGED = {7: Decimal("1.10"), "status": Status.PAID, "priority": Priority.HIGH}
RESULTS = {
    "integer keys": ({7: 12, 8: 3}, {"7": 12, "8": 3}),
    "enums": ({"status": Status.PAID, "priority": Priority.HIGH}, {"status": "paid", "priority": 1}),
    "tuple": (({7: 12}, Status.PAID), ({"7": 12}, "paid")),
    "tagged": (TAGGED, TAGGED),
}
"""Maps each key to the value that its work returned, and the value that its record holds."""


def write_records(url: str) -> None:
    warnings.simplefilter("ignore")
    with Table(url) as table:
        for key, (returned, _) in RESULTS.items():
            table.run(key, lambda: returned)


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_records, store.url))
        store.save(f"{release}/conversions")


class Conversions(unittest.TestCase):
    def test_results_are_replayed_as_they_were_stored(self) -> None:
        with closing(Sqlite()) as store:
            store.load("9efe570/conversions")
            with Table(store.url) as table:
                for key, (_, stored) in RESULTS.items():
                    self.assertEqual(repr(table.run(key, executed)), repr(stored))
