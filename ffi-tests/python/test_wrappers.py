"""Tests ``@dedupe`` above a decorator that supplies its own value for an omitted argument."""

import asyncio
import functools
import inspect
import itertools
import math
import unittest
from unittest import mock

from onceflight import Table, dedupe

from stores import Sqlite
from support import Thread, until, until_waiting

LONG = 3600
SPELLINGS = [{}, {"currency": "EUR"}, {"tax": True}, {"currency": "EUR", "tax": True}]


def in_dollars(function):
    @functools.wraps(function)
    def call(*args, **kwargs):
        return function(*args, **{"currency": "USD", **kwargs})

    return call


def signature(product, currency="EUR", tax=True):
    pass


def each_kind(decorate):
    """Yields each kind of decorated function, and a function that makes a call and returns its result."""
    numbers = itertools.count()

    def plain(*_, **__):
        return next(numbers)

    async def coroutine(*_, **__):
        return next(numbers)

    def generator(*_, **__):
        yield next(numbers)

    async def async_generator(*_, **__):
        yield next(numbers)

    async def result_of(returned):
        returned = await returned if inspect.iscoroutine(returned) else returned
        if hasattr(returned, "__anext__"):
            return [item async for item in returned][0]
        return [*returned][0] if hasattr(returned, "__next__") else returned

    for function in (plain, coroutine, generator, async_generator):
        wrapper = functools.wraps(signature)(function)
        yield decorate(wrapper), lambda call, spelling: asyncio.run(result_of(call("tea", **spelling)))


class Cases:
    """``self.table()`` returns a table that shares its results with the earlier ones."""

    def decorate(self, function, scope="price", ttl=LONG, **options):
        return dedupe(self.table(), scope=scope, ttl=ttl, **options)(function)

    def test_call_that_spells_out_a_default_has_its_own_result(self):
        def price(product, *, currency="EUR"):
            return currency

        class Prices:
            @in_dollars
            def __call__(self, product, *, currency="EUR"):
                return currency

        for scope, wrapper in enumerate([in_dollars(price), functools.partial(in_dollars(price)), Prices()]):
            decorated = self.decorate(wrapper, str(scope))
            for _ in range(3):  # Later hits in memory take the fast path.
                self.assertEqual([decorated("tea"), decorated("tea", currency="EUR")], ["USD", "EUR"])

    def test_wrapper_may_supply_the_first_argument(self):
        def page(session, number=1, size=10):
            return [number, size]

        decorated = self.decorate(functools.wraps(page)(lambda *args: page("session", *args)))
        self.assertEqual([decorated(5), decorated(5, 1)], [[5, 10], [5, 1]])

    def test_other_calls_keep_their_keys(self):
        for currency in (b"EUR", b"CHF"):
            self.table().run(b"price\0\xffargs:product=3:teacurrency=3:" + currency, lambda: "stored", ttl=LONG)
        price = self.decorate(in_dollars(lambda product, currency="EUR": "new"))
        self.assertEqual([price("tea"), price("tea", currency="CHF")], ["stored"] * 2)

    def test_forget_and_renew_cover_every_spelling(self):
        def decorate_twice(function):
            return [self.decorate(function, str(id(function.__code__))) for _ in range(2)]

        for (price, elsewhere), get in each_kind(decorate_twice):
            for invalidate, spelling in itertools.product((elsewhere.forget, elsewhere.renew), SPELLINGS[::2]):
                old = [get(price, each) for each in SPELLINGS]
                self.assertEqual([get(price, each) for each in SPELLINGS], old)
                self.assertEqual(len(set(old)), len(SPELLINGS))
                renewed = get(invalidate, spelling)
                if renewed is not None:
                    self.assertEqual(get(price, spelling), renewed)
                self.assertGreater(min(get(price, each) for each in SPELLINGS), max(old))

    def test_overlapping_calls_with_one_spelling_are_coalesced(self):
        for ttl in (0, LONG):
            table, followers = self.table(), []

            @dedupe(table, scope=str(ttl), ttl=ttl)
            @in_dollars
            def price(product, currency="EUR"):
                followers.append(Thread(price, product, currency=currency))
                until_waiting(table, 1)
                return currency

            self.assertEqual([price("tea", currency="EUR"), followers[0].result(), len(followers)], ["EUR", "EUR", 1])


class Memory(Cases, unittest.TestCase):
    def setUp(self):
        self.only = Table()

    def table(self):
        return self.only


class Store(Sqlite, Cases, unittest.TestCase):
    def test_generation_has_a_stable_key_without_the_arguments(self):
        table = self.table()
        dedupe(table, scope="price", ttl=LONG)(in_dollars(signature))("tea", tax=True)
        result, generation = sorted(record.key for record in table.records())
        self.assertRegex(generation, rb"^price\0\xffgeneration:[0-9a-f]{64}$")
        suffix = b"\xffexplicit:tax\xffgeneration:" + table.run(generation, self.fail)[0].encode()
        self.assertEqual(result, b"price\0\xffargs:product=3:teacurrency=3:EURtax=5:\xffTrue" + suffix)

    def test_declaration_without_a_ttl_forgets_every_spelling(self):
        numbers = itertools.count()
        function = in_dollars(lambda product, currency="EUR": next(numbers))
        price, elsewhere = self.decorate(function), self.decorate(function, ttl=0)
        self.assertEqual(price("tea", currency="EUR"), 0)
        elsewhere.forget("tea")
        self.assertEqual(price("tea", currency="EUR"), 1)

    def test_forget_without_a_ttl_reaches_a_spelling_that_only_another_table_has_used(self):
        def many_defaults(product, currency="EUR", tax=True, size=1, colour=None, gift=False):
            pass

        for declared in (signature, many_defaults):
            table, calls, later = self.table(), [], []

            @functools.wraps(declared)
            def fetch(*args, **kwargs):
                calls.append(None)
                if len(calls) > 1:
                    return "new"
                elsewhere.forget("tea")
                later.append(Thread(price, *args, **kwargs))
                until(lambda: len(calls) > 1 or table.stats().waiting)
                return "old"

            price, elsewhere = dedupe(table, scope="price", ttl=0)(fetch), self.decorate(fetch, ttl=0)
            self.assertEqual([price("tea", currency="EUR", tax=True), later[0].result()], ["old", "new"])

    def test_statistics_do_not_count_generations(self):
        for function, get in each_kind(lambda function: function):
            table = self.table()
            price = dedupe(table, scope=self.key(), ttl=LONG)(function)
            for _ in range(3):
                get(price, {"tax": True})
            stats = table.stats()
            self.assertEqual((stats.leads, stats.shared, stats.replayed), (1, 0, 2))

    def test_async_hits_start_no_thread(self):
        @functools.wraps(signature)
        async def fetch(*_, **__):
            return 350

        async def main():
            table = self.table()
            price = dedupe(table, scope="price", ttl=LONG)(fetch)
            await price("tea", tax=True)
            with mock.patch("threading.Thread.start", side_effect=AssertionError):
                self.assertEqual(await asyncio.gather(*(price("tea", tax=True) for _ in range(50))), [350] * 50)
            stats = table.stats()
            self.assertEqual((stats.leads, stats.shared + stats.replayed), (1, 50))

        asyncio.run(main())

    def wait_for_ttl(self, seconds):
        table = self.table()
        table.run("timer", str, ttl=seconds)
        until(lambda: table.look_up("timer") is None)

    @mock.patch("onceflight._dedupe.generations.MARGIN", 2)
    def test_generation_outlasts_a_ttl_from_the_result(self):
        prices = []
        for ttl in (LONG, math.inf):
            kinds = each_kind(lambda function: function)
            for function, get in itertools.islice(kinds, 2):  # Generators reject a TTL function.
                price = self.decorate(function, str(len(prices)), ttl=lambda _, ttl=ttl: ttl)
                prices.append((price, get, get(price, {"tax": True})))
        self.wait_for_ttl(2.5)
        for price, get, first in prices:
            self.assertEqual(get(price, {"tax": True}), first)

    @mock.patch("onceflight._dedupe.generations.MARGIN", 1)
    def test_generation_outlasts_a_stale_result(self):
        fetch = mock.Mock(side_effect=["old", ConnectionError])
        price = self.decorate(
            in_dollars(lambda product, tax=True, **_: fetch()), ttl=0.1, stale_for=LONG, background=False
        )
        price("tea", tax=True)
        self.wait_for_ttl(1.5)
        with self.assertLogs("onceflight"):
            self.assertEqual(price("tea", tax=True), "old")

    @mock.patch("onceflight._dedupe.generations.MARGIN", 2)
    def test_later_result_extends_the_generation(self):
        def with_two_ttls(function):
            return [self.decorate(function, str(id(function.__code__)), ttl=ttl) for ttl in (0.1, LONG)]

        prices = []
        for (brief, lasting), get in each_kind(with_two_ttls):
            get(brief, {"currency": "EUR"})
            prices.append((lasting, get, get(lasting, {"tax": True})))
        self.wait_for_ttl(2.5)
        for price, get, first in prices:
            self.assertEqual(get(price, {"tax": True}), first)

    def test_extension_does_not_undo_a_forget_during_the_work(self):
        numbers = itertools.count()

        def fetch(product, tax=True, **_):
            number = next(numbers)
            if number == 0:
                elsewhere.forget(product)
            return number

        price, elsewhere = (self.decorate(in_dollars(fetch), ttl=lambda _: 1000 * LONG) for _ in range(2))
        self.assertEqual([price("tea", tax=True) for _ in range(3)], [0, 1, 1])


if __name__ == "__main__":
    unittest.main()
