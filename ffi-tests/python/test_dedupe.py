"""Tests that ``@dedupe`` never returns the result of another function or another call."""

import asyncio
import functools
import math
import sys
import threading
import unittest
import warnings
from unittest import mock

from onceflight import InvalidArgument, Mismatch, Table, dedupe
from onceflight._dedupe import module_check, owners

from stores import Sqlite
from support import PATIENCE, Thread, until_waiting

once = functools.partial(dedupe, key=str)


def plain(number):
    return f"plain {number}"


@functools.wraps(plain)
def wrapper(*arguments):
    return plain(*arguments)


def client(tenant):
    def invoice(number):
        return f"invoice {number} of {tenant}"

    return invoice


def by_default(tenant):
    def invoice(number, tenant=tenant):
        return f"invoice {number} of {tenant}"

    return invoice


def logged(function):  # This decorator deliberately omits functools.wraps.
    def call(*arguments):
        return function(*arguments)

    return call


def priced(currency):
    @functools.wraps(plain)
    def call(number):
        return f"{plain(number)} in {currency}"

    return call


def one_of_two(first):
    if first:

        def work(number):
            return f"first {number}"
    else:

        def work(number):
            return f"second {number}"

    return work


def inner():
    def work(number):
        return f"inner {number}"

    return work


class Shop:
    def __init__(self, name="a shop"):
        self.name = name

    def order(self, number):
        return f"order {number} of {self.name}"

    def __call__(self, number):
        return self.order(number)

    @classmethod
    def count(cls, number):
        return f"{number} {cls.__name__}s"

    @staticmethod
    def price(number):
        return f"price {number}"


class Kiosk(Shop):
    pass


def _(number):
    return f"anonymous {number}"


ambiguous = {
    "lambdas": (lambda number: f"user {number}", lambda number: f"order {number}"),
    "closures": (client("ann"), client("bob")),
    "default values": (by_default("ann"), by_default("bob")),
    "wrappers": (logged(plain), logged(Shop().order)),
    "methods": (Shop("ann's").order, Shop("bob's").order),
    "objects": (Shop("ann's"), Shop("bob's")),
    "partials": (functools.partial(pow, 2), functools.partial(pow, 3)),
    "inherited class methods": (Kiosk.count, type("Stall", (Shop,), {}).count),
    "underscores": (_, functools.wraps(_)(lambda number: f"another {number}")),
}

# These functions are keyed by the scope under which a store has their results.
unambiguous = {
    f"{__name__}.plain": plain,
    f"{__name__}.inner.<locals>.work": inner(),
    f"{__name__}.Shop.order": Shop.order,
    f"{__name__}.Shop.count": Shop.count,
    f"{__name__}.Shop.price": Shop.price,
    "math.sqrt": math.sqrt,
}


class Functions(unittest.TestCase):
    def test_ambiguous_functions_have_separate_results_in_memory(self):
        for kind, functions in ambiguous.items():
            with self.subTest(kind), Table(completed_ttl=60) as table:
                decorated = [once(table)(function) for function in functions]
                for function, original in zip(decorated, functions):
                    self.assertEqual(function(7), original(7))
                    self.assertEqual(function(7), original(7))
                self.assertEqual((table.stats().leads, table.stats().replayed), (2, 2))

    def test_inner_functions_with_one_name_are_separate(self):
        with Table(completed_ttl=60) as table:
            first, second = (once(table)(one_of_two(which)) for which in (True, False))
            self.assertEqual((first(7), second(7)), ("first 7", "second 7"))

    def test_wrappers_of_one_function_are_separate(self):
        with Table(completed_ttl=60) as table:
            euros, dollars = priced("EUR"), priced("USD")
            self.assertEqual([once(table)(price)(7) for price in (euros, dollars)], [euros(7), dollars(7)])

    def test_redecorated_function_keeps_its_results(self):
        with Table(completed_ttl=60) as table:
            for make in (inner, lambda: plain, lambda: wrapper):
                leads = table.stats().leads
                self.assertEqual(once(table)(make())(7), once(table)(make())(7))
                self.assertLessEqual(table.stats().leads, leads + 1)
            self.assertEqual(table.stats().leads, 2)

    def test_unambiguous_scopes_are_stable(self):
        for name, function in unambiguous.items():
            with self.subTest(name), Table(completed_ttl=60) as table:
                decorated = dedupe(table, key=lambda *arguments: "k")(function)
                arguments = (Shop(), 4) if function is Shop.order else (4,)
                self.assertIs(decorated(*arguments), table.run(f"{name}\0k", self.fail))

    def test_empty_key_is_rejected(self):
        with Table(completed_ttl=60) as table:
            handle = dedupe(table, key=lambda event: event.get("id"))(lambda event: event)
            nested = dedupe(table, key=lambda *ids: ids)(lambda *ids: ids)
            for call in (lambda: handle({}), lambda: nested(None), lambda: nested("", None)):
                with self.assertRaisesRegex((TypeError, ValueError), "would share.*__wrapped__"):
                    call()
            for empty in ("", b"", bytearray(), {}, ()):
                with self.assertRaisesRegex(ValueError, "would share.*__wrapped__"):
                    handle({"id": empty})
            self.assertEqual(table.stats().leads, 0)
            for given in (0, "0", "None"):
                self.assertEqual(handle({"id": given}), {"id": given})
            self.assertEqual(nested("", 7), ("", 7))
            self.assertEqual(handle.__wrapped__({}), {})

    def test_a_function_without_arguments_needs_no_key(self):
        with Table(completed_ttl=60) as table:
            settings = dedupe(table, key=lambda: "")(object)
            self.assertIs(settings(), settings())


class Mail:
    table = Table(completed_ttl=60)

    def __init__(self, account):
        self.account = account

    @functools.partial(dedupe, table, key=lambda self, folder: folder)()
    def read(self, folder):
        return f"{folder} of {self.account}"

    @functools.partial(dedupe, table, key=lambda self, folder: (self.account, folder))()
    def count(self, folder):
        return object()

    @classmethod
    @functools.partial(dedupe, table, key=lambda cls, folder: folder)()
    def kind(cls, folder):
        return f"{folder} of {cls.__name__}"


class Postbox(Mail):
    pass


class Methods(unittest.TestCase):
    def test_properties_and_private_methods_have_their_own_results(self):
        class Account:
            def __init__(self, name):
                self.name = name

            @property
            @dedupe(Table(completed_ttl=60), key=lambda self: "balance")
            def balance(self):
                return self.name

            @dedupe(Table(completed_ttl=60), key=lambda self: "owner")
            def __owner(self):
                return self.name

            def owner(self):
                return self.__owner()

        ann, bob = Account("ann"), Account("bob")
        self.assertEqual((ann.balance, bob.balance, ann.owner(), bob.owner()), ("ann", "bob", "ann", "bob"))

    def test_each_object_has_its_own_results(self):
        ada, bob = Mail("ada"), Postbox("bob")
        self.assertEqual(
            [each.read("inbox") for each in (ada, bob, ada)], ["inbox of ada", "inbox of bob", "inbox of ada"]
        )
        self.assertIs(ada.read("inbox"), ada.read("inbox"))
        self.assertEqual((Mail.kind("all"), Postbox.kind("all")), ("all of Mail", "all of Postbox"))

    def test_key_can_use_the_instance(self):
        self.assertIs(Mail("ada").count("inbox"), Mail("ada").count("inbox"))
        self.assertIsNot(Mail("ada").count("inbox"), Mail("bob").count("inbox"))

    def test_instance_without_weak_references_is_rejected(self):
        class Point(tuple):
            __slots__ = ()

            @dedupe(Mail.table, key=lambda self, scale: scale)
            def scaled(self, scale):
                return [scale * part for part in self]

        with self.assertRaisesRegex(TypeError, r"key does not use the instance \(self\)"):
            Point((1, 2)).scaled(2)

    def test_concurrent_threads_agree_on_an_instance_id(self):
        interval = sys.getswitchinterval()
        sys.setswitchinterval(1e-6)  # Frequent switches approximate free-threaded Python.
        self.addCleanup(sys.setswitchinterval, interval)
        start = threading.Barrier(4)

        def number():
            start.wait(PATIENCE)
            return owners.number_of(mail, "read")

        for _ in range(100):
            mail = Mail("ann")
            self.assertEqual(len({thread.result() for thread in [Thread(number) for _ in range(4)]}), 1)


class Options(unittest.TestCase):
    def test_other_fingerprint_is_rejected(self):
        with Table(completed_ttl=60) as table:
            refund = dedupe(table, key=lambda name, cents: name, fingerprint=lambda name, cents: cents)(
                lambda *_: "done"
            )
            self.assertEqual((refund("7", 100), refund("7", 100)), ("done", "done"))
            with self.assertRaises(Mismatch):
                refund("7", 10_000)

    def test_version_separates_the_results_of_changed_code(self):
        with Table(completed_ttl=60) as table:
            for version, expected in ((None, [1, 1]), (True, [1, 2])):
                got = []
                for number in (1, 2):
                    names = {}
                    exec(f"def cell(key): return {number}", {"__name__": "notebook"}, names)
                    got += [dedupe(table, key=str, version=version)(names["cell"])(str(version)) for _ in range(2)]
                self.assertEqual(got[::2], expected)
                self.assertEqual(got[1::2], expected)
            self.assertEqual(dedupe(table, key=str, version=2, scope="math")(math.sqrt)(4), 2)
            self.assertEqual(table.run("math@2\x004", self.fail), 2)


class ForgetAndRenew(Sqlite, unittest.TestCase):
    def tables(self):
        return Table(completed_ttl=60), self.table()

    def test_forget_and_renew_affect_one_key(self):
        for table in self.tables():
            rows = {"May": 1, "June": 1}
            load = dedupe(table, key=lambda day, verbose=False: day, scope="load")(lambda day, verbose=False: rows[day])
            other = once(table, scope="other")(rows.get)
            self.assertEqual([load("May"), load("June"), other("May")], [1, 1, 1])
            rows.update(May=2, June=2)
            load.forget(day="May")
            self.assertEqual([load("May"), load("June"), other("May")], [2, 1, 1])
            self.assertEqual([load.renew("June", verbose=True), load("June")], [2, 2])

    def test_forget_and_renew_work_for_coroutines(self):
        async def main(table):
            @once(table, scope="load")
            async def load(day):
                return next(rows)

            rows = iter(range(9))
            return [await step("May") for step in (load, load, load.forget, load, load.renew, load)]

        for table in self.tables():
            self.assertEqual(asyncio.run(main(table)), [0, 0, None, 1, 2, 2])

    def test_renew_does_not_join_work_that_started_earlier(self):
        table, began, results = self.table(), threading.Event(), iter(["old", "corrected"])

        @once(table, scope="load")
        def load(day):
            if not began.is_set():
                began.set()
                until_waiting(table, 1)
            return next(results)

        first = Thread(load, "May")
        began.wait(PATIENCE)
        self.assertEqual([load.renew("May"), first.result(), load("May")], ["corrected", "old", "corrected"])

    def test_a_method_is_forgotten_for_one_object(self):
        ada, bob = Mail("ada"), Mail("bob")
        before = ada.read("inbox"), bob.read("inbox")
        Mail.read.forget(ada, "inbox")
        self.assertEqual([ada.read("inbox") is before[0], bob.read("inbox") is before[1]], [False, True])

    def test_table_forget_warns_about_function_keys(self):
        for table in self.tables():
            decorated = once(table)(plain)
            decorated(7)
            with self.assertWarnsRegex(RuntimeWarning, r"call plain\.forget\(") as caught:
                table.forget("7")
            self.assertEqual(caught.filename, __file__)
            table.run("7", list)
            with warnings.catch_warnings():
                warnings.simplefilter("error")
                table.forget("7")  # This key belongs to the table, not to a decorated function.
                table.forget("8")


class EvictScope(Sqlite, unittest.TestCase):
    def test_only_that_functions_results_in_this_tables_scope_are_evicted(self):
        north, south = (self.table(scope=tenant) for tenant in ("north", "south"))
        evicted = [once(north, scope="embed", version=version)(lambda text: model) for version in (None, 2)]
        spared = [once(north, scope=scope)(lambda text: model) for scope in ("embed_image", "embed@example.com")]
        spared.append(once(south, scope="embed")(lambda text: model))
        model = "old"
        for function in evicted + spared:
            function("tea")
        model = "new"
        self.assertEqual(north.evict_scope("embed"), 2)
        self.assertEqual([function("tea") for function in evicted + spared], ["new"] * 2 + ["old"] * 3)

    def test_deleting_a_tenant_spares_the_payments_of_a_function_with_its_name(self):
        table, charges = self.table(at_most_once=True), []
        charge = once(table, scope="billing")(charges.append)
        charge(7)
        self.table(scope="billing").run("profile", list)
        self.assertEqual(table.evict_scope("billing"), 1)
        self.assertRaisesRegex(InvalidArgument, "at_most_once.*forget", table.evict_scope, "billing")
        charge(7)
        self.assertEqual(charges, [7])
        charge.forget(7), charge(7)
        self.assertEqual(charges, [7, 7])

    def test_function_with_stale_results_is_rejected(self):
        table = self.table(completed_ttl=60, stale_for=60)
        old = once(table, scope="embed")(lambda text: "old")
        old("tea")
        self.assertRaisesRegex(InvalidArgument, "stale_for.*version=", table.evict_scope, "embed")
        self.assertEqual(once(table, scope="embed", version=2)(lambda text: "new")("tea"), "new")


def suggested_scope(error):
    return str(error).split("scope='")[1].split("'")[0]


class OverAStore(Sqlite, unittest.TestCase):
    def test_generated_module_name_warns(self):
        table = self.table()
        for module, file, count in (
            ("prefix_3f2a_sales", "dags/sales.py", 1),
            ("dags.sales", "dags/sales.py", 0),
            ("dags", "dags/__init__.py", 0),
        ):
            names = {"__name__": module, "__file__": file}
            exec("def load(day): pass", names)
            with warnings.catch_warnings(record=True) as caught:
                warnings.simplefilter("always")
                once(table)(names["load"])
                once(table, scope="load")(names["load"])
            self.assertEqual([f"scope='{module}.load'" in str(each.message) for each in caught], [True] * count)

    def test_moved_function_logs_the_scope_of_its_earlier_results(self):
        def deploy(module, kind="", table=None, **options):
            namespace = {"__name__": module}
            exec(f"{kind}def load(day): return __name__", namespace)
            with table or self.table() as table:  # Closing the table waits for the check.
                called = once(table, **options)(namespace["load"])("monday")
                return asyncio.run(called) if kind else called

        with self.assertLogs("onceflight") as logged:
            self.assertEqual([deploy("jobs"), deploy("jobs"), deploy("sales")], ["jobs", "jobs", "sales"])
            self.assertEqual(deploy("tasks", "async "), "tasks")
            self.assertEqual(deploy("shop", table=self.table(scope="another program")), "shop")
            self.assertEqual(deploy("moved", scope="jobs.load"), "jobs")
        arguments = [record.args[:3] for record in logged.records]
        self.assertEqual(arguments, [(f"{module}.load", "jobs.load", "jobs.load") for module in ("sales", "tasks")])

    def test_module_check_neither_blocks_nor_fails_a_call(self):
        checks, release = [], threading.Event()

        def open_registry(*_, **__):
            checks.append(threading.current_thread())
            release.wait(PATIENCE)
            raise MemoryError

        with (
            mock.patch.object(module_check, "_ModuleRegistry", open_registry),
            mock.patch("threading.excepthook") as hook,
        ):
            with self.table() as table:
                copies = [once(table)(plain) for _ in range(2)]  # A task queue makes such copies in its workers.
                self.assertEqual([copy(7) for copy in copies], ["plain 7"] * 2)
                release.set()
        self.assertEqual(([check.daemon for check in checks], hook.called), ([True], False))

    def test_method_whose_key_ignores_the_instance_requires_a_scope(self):
        def shop_class(**options):
            class Shop:
                @dedupe(table, key=lambda self, order: order, **options)
                def pay(self, order):
                    return "paid again"

            return Shop

        table = self.table()
        with self.assertRaisesRegex(TypeError, "Shop.pay would share.*instances") as caught:
            shop_class()().pay("7")
        scope = suggested_scope(caught.exception)
        self.assertEqual(scope, f"{__name__}.{shop_class().pay.__qualname__}")
        table.run(f"{scope}\0007", lambda: "paid")
        self.assertEqual(shop_class(scope=scope)().pay("7"), "paid")

    def test_class_method_whose_key_ignores_the_class_rejects_only_subclasses(self):
        class Shop:
            @classmethod
            @dedupe(self.table(), key=lambda cls, month: month)
            def report(cls, month):
                return cls.__name__

        self.assertEqual(Shop.report("May"), "Shop")
        self.assertRaisesRegex(TypeError, "subclasses", type("Stall", (Shop,), {}).report, "May")

    def test_ambiguous_function_requires_a_scope(self):
        table = self.table()
        for kind, functions in ambiguous.items():
            for function in functions:
                with self.subTest(kind), self.assertRaisesRegex(TypeError, "needs a name of its own.*scope="):
                    once(table)(function)
        once(table)(one_of_two(True))
        with self.assertRaisesRegex(TypeError, "another function"):
            once(table)(one_of_two(False))
        euros = priced("EUR")
        once(table)(euros)
        once(table)(priced("EUR"))  # An equal wrapper is accepted.
        with self.assertRaisesRegex(TypeError, "another wrapper"):
            once(table)(priced("USD"))
        ann, bob = (once(table, scope=f"invoice of {name}")(client(name)) for name in ("ann", "bob"))
        self.assertEqual((ann(7), bob(7)), ("invoice 7 of ann", "invoice 7 of bob"))

    def test_scope_suggested_by_the_error_finds_earlier_results(self):
        table = self.table()
        with self.assertRaises(TypeError) as caught:
            once(table)(client("ann"))
        name = suggested_scope(caught.exception)
        table.run(f"{name}\0007", lambda: "stored by name")
        self.assertEqual(once(table, scope=name)(client("ann"))(7), "stored by name")

    def test_function_of_a_script_requires_a_scope(self):
        table = self.table()
        table.run("__main__.pay\0007", lambda: "paid")
        for module in ("__main__", "__mp_main__"):  # A child of multiprocessing uses the second name.

            def pay(number):
                return "paid again"

            pay.__module__, pay.__qualname__ = module, "pay"
            with self.assertRaisesRegex(TypeError, "every script's module") as caught:
                once(table)(pay)
            self.assertEqual(once(table, scope=suggested_scope(caught.exception))(pay)(7), "paid")
            self.assertEqual(once(Table())(pay)(7), "paid again")

    def test_unambiguous_function_needs_no_scope(self):
        table = self.table()
        for function in unambiguous.values():
            once(table)(function)


if __name__ == "__main__":
    unittest.main()
