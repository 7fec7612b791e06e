"""Tests ``local_bytes`` and ``forget_many``. ``tests/store/local_tier.rs`` races processes on every store."""

import asyncio
import functools
import sqlite3
import unittest
from contextlib import closing
from unittest import mock

from onceflight import Closed, InvalidArgument, Mismatch, Table, aio, dedupe
from onceflight import table as table_module
from onceflight._dedupe import call

from stores import Sqlite
from support import until

LONG = 3600


class LocalTier(Sqlite, unittest.TestCase):
    def setUp(self):
        super().setUp()
        self.reader = self.table(local_bytes=1 << 20)
        self.writer = self.table()
        self.price = 350

    def prices(self, table, **options):
        return dedupe(table, scope="price", ttl=LONG, **options)(lambda sku: [self.price])

    def delete_results(self):
        """Deletes them as a full store would, without ending the copies."""
        with closing(sqlite3.connect(self.path)) as connection, connection:
            deleted = connection.execute("DELETE FROM onceflight_records WHERE state = 2").rowcount
        self.assertGreater(deleted, 0)

    def wait_for_shortcut(self, hit):
        """Repeats a call until it skips the general path, which it needs to confirm the copies."""

        def is_short():
            with mock.patch.object(table_module, "Caller", wraps=table_module.Caller) as of_threads:
                with mock.patch.object(aio, "Caller", wraps=aio.Caller) as of_tasks:
                    self.assertEqual(hit(), [350])
            return not (of_threads.called or of_tasks.called)

        until(is_short, "a hit from the tier")

    def test_every_kind_of_call_has_a_shortcut_and_gets_its_own_object(self):
        async def price_async(sku=None):
            return [350]

        decorated = dedupe(self.reader, scope="async", ttl=LONG)(price_async)
        price = self.prices(self.reader, stale_for=LONG)
        with closing(asyncio.new_event_loop()) as loop:
            for hit in (
                lambda: price("tea"),
                lambda: loop.run_until_complete(decorated("tea")),
                lambda: self.reader.run("tea", lambda: [350], ttl=LONG),
                lambda: loop.run_until_complete(self.reader.aio.run("coffee", price_async)),
            ):
                self.wait_for_shortcut(hit)
                hit().append("changed")
                self.assertEqual(hit(), [350])

    def test_hit_of_a_decorated_function_does_not_reach_run(self):
        price = self.prices(self.reader)

        def is_short():
            with mock.patch.object(call.Call, "__enter__", autospec=True, side_effect=call.Call.__enter__) as enter:
                price("tea")
            return not enter.called

        until(is_short, "a hit from the tier")

    def test_shortcut_keeps_the_options_of_a_call(self):
        self.wait_for_shortcut(lambda: self.reader.run("tea", lambda: [350]))
        self.assertRaises(Mismatch, self.reader.run, "tea", list, fingerprint="other")
        self.assertRaises(ValueError, self.reader.run, "tea", list, timeout=-1)
        self.assertEqual(self.reader.run("tea", lambda: [380], valid=lambda price: price == [380]), [380])
        self.reader.close()
        self.assertRaises(Closed, self.reader.run, "tea", list)

    def test_batch_is_served_without_the_records(self):
        def hit():
            return self.reader.run_many(["tea", "coffee"], lambda keys: [self.price] * len(keys))

        hit(), hit()
        self.delete_results()
        self.price = 380
        self.assertEqual(hit(), [350, 350])
        self.writer.forget_many(["tea"])
        self.assertEqual(hit(), [380, 380])

    def test_invalidations_of_a_table_without_a_tier_reach_the_copies(self):
        price, of_writer = self.prices(self.reader), self.prices(self.writer)
        for invalidate in (
            lambda: of_writer.forget("tea"),
            lambda: of_writer.forget_many([("coffee",), ("tea",)]),
            lambda: of_writer.renew("tea"),
            lambda: self.writer.evict_scope(""),
        ):
            price("tea"), price("tea")
            self.price += 1
            invalidate()
            self.assertEqual(price("tea"), [self.price])

    def test_renew_reaches_a_copy_whose_record_is_gone(self):
        price = self.prices(self.reader)
        self.wait_for_shortcut(lambda: price("tea"))
        self.delete_results()
        self.price = 380
        self.prices(self.writer).renew("tea")
        self.assertEqual(price("tea"), [380])

    def test_invalid_copy_whose_record_is_gone_is_computed_again(self):
        self.wait_for_shortcut(lambda: self.reader.run("tea", lambda: [350]))
        self.delete_results()
        checks = iter(range(5))

        def is_new(price):
            self.assertIsNotNone(next(checks, None), "the caller keeps getting the same copy")
            return price == [380]

        self.assertEqual(self.reader.run("tea", lambda: [380], valid=is_new), [380])

    def test_all_spellings_are_forgotten_in_one_call(self):
        def price(sku, currency="EUR", unit="kg"):
            return self.price

        wrapper = functools.wraps(price)(lambda *args, **kwargs: price(*args, **kwargs))
        for ttl in (0, LONG):
            decorated = dedupe(self.reader, scope=f"spellings {ttl}", ttl=ttl)(wrapper)
            for _ in range(2):
                decorated("tea"), decorated("tea", currency="EUR")
            self.price += 1
            with mock.patch.object(self.reader, "_call", wraps=self.reader._call) as native:
                decorated.forget("tea")
            self.assertEqual([each.args[0] for each in native.call_args_list], ["forget_many"])
            self.assertEqual([decorated("tea"), decorated("tea", currency="EUR")], [self.price] * 2)

    def test_forget_many_works_in_memory_and_for_tasks(self):
        async def check(table):
            async def price(sku):
                return self.price

            decorated = dedupe(table, scope="price", ttl=LONG)(price)
            await decorated("tea"), table.run("sugar", lambda: self.price)
            self.price += 1
            await decorated.forget_many([("tea",)])
            await table.aio.forget_many(iter(["sugar"]))
            self.assertEqual([await decorated("tea"), table.run("sugar", lambda: self.price)], [self.price] * 2)

        for table in (self.reader, Table(completed_ttl=LONG)):
            asyncio.run(check(table))

    def test_forget_many_shows_where_a_method_needs_its_instance(self):
        class Shop:
            @dedupe(self.writer, scope="price", ttl=LONG, key=lambda self, sku: sku)
            def price(self, sku):
                return 350

        with self.assertRaises(TypeError) as raised:
            Shop().price.forget_many([("tea",)])
        self.assertIn("obj.price.forget_many([(obj, ...)])", str(raised.exception))

    def test_mistakes_are_rejected(self):
        self.assertRaisesRegex(TypeError, "list of keys", self.writer.forget_many, "tea")
        self.assertRaisesRegex(TypeError, "tuple", self.prices(self.writer).forget_many, ["tea"])
        self.assertRaisesRegex(InvalidArgument, "local_bytes", Table, local_bytes=1 << 20)
        self.assertRaisesRegex(InvalidArgument, "local_bytes", self.table, local_bytes=1 << 20, at_most_once=True)


if __name__ == "__main__":
    unittest.main()
