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


if __name__ == "__main__":
    unittest.main()
