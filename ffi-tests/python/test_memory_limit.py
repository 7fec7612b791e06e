"""Tests that ``max_completed_bytes`` limits the memory that results keep alive."""

import gc
import logging
import tracemalloc
import unittest
from array import array
from dataclasses import dataclass

from onceflight import Table

LIMIT = 1 << 20
LENGTH = 64_000


@dataclass
class Item:
    content: object


class Node:
    def __init__(self, content, parent=None):
        self.content, self.parent, self.children = content, parent, []
        if parent is not None:
            parent.children.append(self)


class Slots:
    __slots__ = ("content",)

    def __init__(self, content):
        self.content = content


def tree():
    root = Node(None)
    for _ in range(4):
        Node(bytes(LENGTH // 4), Node(None, root))
    return root


def indexed(wrap):
    rows = [Node(bytes(LENGTH // 10)) for _ in range(10)]
    return {"rows": rows, "by_id": wrap(dict(enumerate(rows)))}


class Limits(unittest.TestCase):
    def assert_limit_holds(self, work, outside=lambda: 0):
        """Compares the limit with Python's allocations plus the native allocations that ``outside`` reports."""
        work()  # The first call may import modules, which must not be measured.
        gc.collect()
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        before = outside()
        with Table(completed_ttl=3600, max_completed_bytes=LIMIT) as table:
            for key in range(10_000):
                table.run(key, work)
                if len(table._objects) < key * 0.8:
                    break
            gc.collect()
            retained = tracemalloc.get_traced_memory()[0] + outside() - before
            tracemalloc.stop()
            self.assertAlmostEqual(retained / LIMIT, 1, delta=0.2)
        self.assertEqual((table._objects.limit.block_bytes, table._objects.limit._users), (0, {}))


class Objects(Limits):
    def test_byte_limit_is_enforced(self):
        model = Node(bytes(2 * LIMIT))
        works = {
            "bytes": lambda: bytes(LENGTH),
            "numbers": lambda: [number + 0.5 for number in range(1500)],
            "one long among many short": lambda: [b"x"] * 999 + [bytes(LENGTH)],
            "rows": lambda: [{"id": 1000 + number, "name": f"tea {number}"} for number in range(200)],
            "an index": lambda: {f"document {number}": None for number in range(600)},
            "dataclasses": lambda: Item([Item(Item(bytes(LENGTH)))]),
            "many small objects": lambda: [Item(number + 0.5) for number in range(500)],
            "objects": lambda: Node([Node(Slots(Node(bytes(LENGTH))))]),
            "a tree": tree,
            "a tree in a dict": lambda: {"root": tree()},
            "rows with an index": lambda: indexed(dict),
            "rows with an index further down": lambda: indexed(lambda index: [Node([index])]),
            "a model that it knows twice": lambda: [model, {"model": model}, bytes(LENGTH)],
            "a view": lambda: memoryview(array("B", bytes(LENGTH)))[:10],
            "a result that knows its model": lambda: Node([model, logging.getLogger(), bytes(LENGTH), self.fail]),
        }
        for name, work in works.items():
            with self.subTest(name):
                self.assert_limit_holds(work)

    def test_shared_block_counts_once_until_its_last_result_is_removed(self):
        batch = bytes(LIMIT * 3 // 4)
        with Table(completed_ttl=3600, max_completed_bytes=LIMIT) as table:
            for key in range(10):
                table.run(key, lambda: memoryview(batch)[key:])
            for key in range(10):
                self.assertAlmostEqual(table.stats().completed_bytes / len(batch), 1, delta=0.01)
                table.run(key, self.fail)
                table.forget(key)
            self.assertEqual(table._objects.limit.block_bytes, 0)

    def test_a_result_above_the_limit_is_logged_and_drops_no_other(self):
        with Table(completed_ttl=3600, max_completed_bytes=LIMIT) as table:
            table.run("small", list)
            with self.assertLogs("onceflight") as logged:
                for _ in range(2):
                    table.run("large", lambda: Item(bytes(2 * LIMIT)))
            self.assertEqual((table.stats().leads, len(logged.output)), (3, 1))
            table.run("small", self.fail)

    def test_model_stays_cached_under_the_default_limit(self):
        with Table(completed_ttl=3600) as table:
            model = table.run("model", lambda: Node([Node(bytes(300 << 20))]))
            self.assertIs(table.run("model", self.fail), model)

    def test_two_models_stay_cached_under_the_default_limit(self):
        with Table(completed_ttl=3600) as table:
            models = [table.run(key, lambda: Node(Node(bytes(160 << 20)))) for key in range(2)]
            self.assertEqual([table.run(key, self.fail) for key in range(2)], models)

    def test_default_limit_warns_once_about_evictions(self):
        with Table(completed_ttl=3600) as table, self.assertLogs("onceflight") as logged:
            for key in range(3):
                table.run(key, lambda: Item(Item(bytes(160 << 20))))
        self.assertEqual(len(logged.output), 1)
        self.assertIn("max_completed_bytes", logged.output[0])

    def test_failing_sizeof_does_not_lose_the_result(self):
        class Broken:
            def __sizeof__(self):
                raise OSError

        with Table(completed_ttl=3600) as table:
            self.assertIs(table.run("k", Broken), table.run("k", self.fail))


if __name__ == "__main__":
    unittest.main()
