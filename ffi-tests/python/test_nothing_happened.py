"""Tests that ``NothingHappened`` restores a key's previous state, even with ``at_most_once``."""

import asyncio
import unittest

from onceflight import Lead, NothingHappened, Table, Unknown

from stores import Sqlite


def declined():
    raise NothingHappened("declined")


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


if __name__ == "__main__":
    unittest.main()
