"""The keys of `@dedupe` calls that spell out a default above a wrapper, and the generations in which those keys end."""

from __future__ import annotations

import unittest
from collections.abc import Callable
from contextlib import closing
from functools import partial, wraps
from typing import Any

from fixtures import DAY, Sqlite, in_child

from onceflight import Table, dedupe

SPELLINGS = [{}, {"currency": "EUR"}, {"amount": 1}, {"currency": "EUR", "amount": 1}]


def prices(table: Table, label: str, days: int = 1) -> Any:
    """Returns a function whose results name the executing release, and the arguments that its caller has spelled."""

    def price(item: str, currency: str = "EUR", amount: int = 1) -> None:
        pass

    @wraps(price)
    def wrapper(item: str, **spelled: object) -> str:
        return " ".join([label, *spelled])

    return dedupe(table, scope="prices", ttl=days * DAY)(wrapper)


def assert_results(price: Callable[..., str], label: str) -> None:
    results = [price("tea", **spelled) for spelled in SPELLINGS]
    assert results == [" ".join([label, *spelled]) for spelled in SPELLINGS], results


def write_records(url: str) -> None:
    with Table(url) as table:
        price = prices(table, "old")
        assert_results(price, "old")
        price("coffee", currency="EUR")


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_records, store.url))
        store.save(f"{release}/spellings")


class Spellings(unittest.TestCase):
    def setUp(self) -> None:
        store = Sqlite()
        self.addCleanup(store.close)
        store.load("9efe570/spellings")
        self.table = Table(store.url)
        self.addCleanup(self.table.close)

    def test_each_spelling_has_its_own_result(self) -> None:
        assert_results(prices(self.table, "new"), "old")

    def test_forget_reaches_every_spelling_of_one_call(self) -> None:
        price = prices(self.table, "new")
        price.forget("tea")
        assert_results(price, "new")
        self.assertEqual(price("coffee", currency="EUR"), "old currency")

    def test_extended_generation_keeps_its_results(self) -> None:
        price = prices(self.table, "new", days=30)
        self.assertEqual(price("coffee", amount=1), "new amount")
        self.assertEqual(price("coffee", currency="EUR"), "old currency")
