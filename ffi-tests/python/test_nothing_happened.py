"""Tests that ``NothingHappened`` restores a key's previous state, even with ``at_most_once``."""

import asyncio
import pickle
import threading
import unittest
from dataclasses import dataclass

from onceflight import Lead, NothingHappened, Table, Unknown, dedupe

from stores import Sqlite
from support import PATIENCE, Thread, python, until_waiting

ORDERS = range(4)
INNER_PROCESS = """
import pickle
from onceflight import NothingHappened, Table

try:
    with Table(at_most_once=True, completed_ttl=60).begin("shipment"):
        raise NothingHappened("sold out")
except NothingHappened as error:
    print(pickle.dumps(error).hex())
"""


def declined():
    raise NothingHappened("declined")


@dataclass(frozen=True)
class Frozen(NothingHappened):
    reason: str


class WithOwnConstructor(NothingHappened):
    def __new__(cls, *, reason):
        return super().__new__(cls)

    def __init__(self, *, reason):
        super().__init__(reason)


class Keys(Sqlite, unittest.TestCase):
    def tables(self):
        for url in "memory:", self.url:
            with self.subTest(url[:6]), Table(url, at_most_once=True, completed_ttl=60) as table:
                yield table

    def test_run_releases_its_key(self):
        async def declines():
            declined()

        for table in self.tables():
            with self.assertRaisesRegex(NothingHappened, "declined"):
                table.run("k", declined, fingerprint="card A")
            with self.assertRaises(NothingHappened):
                asyncio.run(table.aio.run("k", declines, fingerprint="card B"))
            self.assertEqual(table.run("k", lambda: "paid", fingerprint="card C"), "paid")

    def test_any_subclass_releases_its_key(self):
        for kind in Frozen, WithOwnConstructor:

            def decline(kind=kind):
                raise kind(reason="declined")

            for table in self.tables():
                self.assertRaises(kind, table.run, kind.__name__, decline)
                self.assertEqual(table.run(kind.__name__, lambda: "paid"), "paid")

    def test_lead_releases_its_key(self):
        for table in self.tables():
            with self.assertRaises(NothingHappened), table.begin("k"):
                declined()
            self.assertIsInstance(table.begin("k"), Lead)

    def test_earlier_unknown_outcome_keeps_the_key_blocked(self):
        for table in self.tables():
            with self.assertRaises(ValueError), table.begin("k"):
                raise ValueError
            with self.assertRaises(NothingHappened), table.begin("k", recover=True):
                declined()
            with self.assertRaises(Unknown):
                table.begin("k")

    def test_inner_key_with_at_most_once_consumes_the_exception(self):
        def ship_by_run(table, key):
            table.run(key, declined)

        def ship_by_lead(table, key):
            with table.begin(key):
                declined()

        def ship_by_task(table, key):
            async def declines():
                declined()

            asyncio.run(table.aio.run(key, declines))

        for table in self.tables():
            for ship in ship_by_run, ship_by_lead, ship_by_task:
                inner = ship.__name__
                self.assertRaises(NothingHappened, table.run, (inner, "run"), lambda: ship(table, inner))
                self.assertRaises(Unknown, table.run, (inner, "run"), self.fail)
                with self.assertRaises(NothingHappened), table.begin((inner, "lead")):
                    ship(table, inner)
                self.assertRaises(Unknown, table.begin, (inner, "lead"))
                self.assertEqual(table.run(inner, lambda: "shipped"), "shipped")

    def test_inner_key_of_another_process_consumes_the_exception(self):
        pickled = bytes.fromhex(python("-c", INNER_PROCESS).communicate(timeout=PATIENCE)[0])

        def charge_and_ship():
            raise pickle.loads(pickled)

        for table in self.tables():
            table.run("earlier", str)
            self.assertRaises(NothingHappened, table.run, "k", charge_and_ship)
            self.assertRaises(Unknown, table.run, "k", self.fail)

    def test_exception_passes_through_a_cache_and_a_lock_and_can_be_raised_again(self):
        cache = Table(completed_ttl=60)
        error = NothingHappened("declined")

        def check_limit():
            raise error

        def pay():
            with table.one_at_a_time("stock"):
                cache.run("limit", check_limit)

        for table in self.tables():
            for _ in range(2):
                self.assertRaises(NothingHappened, table.run, "k", pay)
            self.assertEqual(table.run("k", lambda: "paid"), "paid")


class SoldOut(NothingHappened):
    __slots__ = ("product",)

    def __init__(self, *, product):
        super().__init__("sold out")
        self.product = product


class SharedHelper(Sqlite, unittest.TestCase):
    """Overlapping orders share one execution of a helper, which declines."""

    def check_orders(self, helper_of):
        """``helper_of(stock)`` returns the helper. Only a helper with ``at_most_once`` blocks the orders."""
        for url in "memory:", self.url:
            for at_most_once in False, True:
                with self.subTest(url[:6], at_most_once=at_most_once):
                    with Table(url, at_most_once=at_most_once, completed_ttl=60) as stock:
                        self.place_orders(helper_of(stock), are_blocked=at_most_once)

    def place_orders(self, helper, are_blocked):
        orders = Table(at_most_once=True, completed_ttl=60)

        def place(order):
            try:
                orders.run(order, helper)
            except SoldOut as error:
                return str(error), error.response, error.product, type(error.__cause__)

        threads = [Thread(place, order) for order in ORDERS]
        for thread in threads:
            self.assertEqual(thread.result(), ("sold out", "sold out", "tea", KeyError))
        for order in ORDERS:
            if are_blocked:
                self.assertRaises(Unknown, orders.run, order, self.fail)
            else:
                self.assertEqual(orders.run(order, lambda: "paid"), "paid")

    def decline_all(self, stock):
        until_waiting(stock, len(ORDERS) - 1)
        raise SoldOut(product="tea") from KeyError()

    def test_threads(self):
        self.check_orders(lambda stock: lambda: stock.run("tea", lambda: self.decline_all(stock)))

    def test_tasks(self):
        def helper_of(stock):
            return lambda: asyncio.run(stock.aio.run("tea", lambda: asyncio.to_thread(self.decline_all, stock)))

        self.check_orders(helper_of)

    def test_batches(self):
        self.check_orders(lambda stock: lambda: stock.run_many(["tea"], lambda keys: self.decline_all(stock)))

    def test_generators(self):
        for background in True, False:

            def helper_of(stock, background=background):
                all_reading = threading.Barrier(len(ORDERS), timeout=PATIENCE)

                @dedupe(stock, key=str, scope="shelves", background=background)
                def shelves(product):
                    yield "first"
                    has_readers.wait(PATIENCE)
                    raise SoldOut(product=product) from KeyError()

                def helper():
                    for _ in shelves("tea"):
                        all_reading.wait()
                        has_readers.set()

                has_readers = threading.Event()
                return helper

            self.check_orders(helper_of)


if __name__ == "__main__":
    unittest.main()
