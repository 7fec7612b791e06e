"""Tests numpy arrays and pandas dataframes as keys and results."""

import gc
import unittest
import warnings

import numpy
import pandas
import pyarrow
from test_memory_limit import LENGTH, Item, Limits

from onceflight import Table
from onceflight._values.names import encode_argument, to_name
from onceflight._values.sizes import size_of

from stores import Sqlite


def frame(text):
    words = pandas.Series([f"a word about tea {number}" for number in range(500)], dtype=text)
    return pandas.DataFrame({"price": numpy.ones(500), "count": numpy.arange(500), "word": words})


class Sizes(Limits):
    def test_byte_limit_is_enforced(self):
        rows = (row for _ in iter(int, 1) for row in numpy.ones((4, LENGTH // 32)))
        works = {
            "an array": lambda: numpy.ones(LENGTH // 8),
            "a small view": lambda: numpy.ones((100, LENGTH // 800))[0],
            "each row of a batch": lambda: next(rows),
            "an array over bytes": lambda: numpy.frombuffer(bytes(LENGTH), "uint8"),
            "an array of objects": lambda: numpy.array([f"{number:100}" for number in range(400)], object),
            "arrays in objects": lambda: Item([Item(numpy.ones(LENGTH // 80)) for _ in range(10)]),
            "a frame of numbers": lambda: pandas.DataFrame(numpy.ones((LENGTH // 80, 10))),
            "a frame with objects": lambda: frame(object),
            "a frame with Arrow's text": lambda: frame("string[pyarrow]"),
            "a part of a frame": lambda: frame(object).iloc[:10],
            "a part of Arrow's text": lambda: frame("string[pyarrow]").iloc[:10],
            "a column": lambda: pandas.DataFrame(numpy.ones((LENGTH // 80, 10)))[0],
        }
        for name, work in works.items():
            with self.subTest(name):
                self.assert_limit_holds(work, pyarrow.total_allocated_bytes)

    def test_items_of_overlapping_views_count_once(self):
        texts = numpy.array([f"{number:1000}" for number in range(100)], object)
        for indirect in (True, False):
            size, _ = size_of([texts[start:] for start in range(20)], indirect=indirect)
            self.assertAlmostEqual(size / 100_000, 1, delta=0.2)


class Keys(unittest.TestCase):
    def test_a_duration_that_earlier_releases_accepted_keeps_its_bytes(self):
        self.assertEqual(to_name(numpy.timedelta64(5, "ns")), b"\xffint:5")
        self.assertEqual(to_name(("a", numpy.timedelta64(5, "ns"))), b"\xfftuple:1:a6:\xffint:5")

    def test_default_key_includes_categories(self):
        kinds = [pandas.CategoricalDtype(*each) for each in ([["x"]], [["x", "y"]], [["x", "y"], True])]
        values = [pandas.Series(["x"], dtype=kind) for kind in kinds]
        values += [each.to_frame() for each in values] + [pandas.Series([1], index=each) for each in values]
        self.assertEqual(len(set(map(encode_argument, values))), 9)

    def test_distinct_data_has_distinct_keys(self):
        def keys():
            row = numpy.arange(4)
            return [
                row, row + 1, row.reshape(2, 2), row.astype("uint64"), row.astype(object), numpy.float32(1.5),
                numpy.datetime64("2026-05-07"), numpy.timedelta64(1, "D"), numpy.timedelta64(1, "h"), numpy.True_,
                pandas.Timestamp("2026-05-07"), pandas.Series(row), pandas.Series(row, index=row + 1),
                pandas.DataFrame({"a": row}), pandas.DataFrame({"b": row}), pandas.Series([1, None], dtype="Int64"),
            ]  # fmt: skip

        with Table(completed_ttl=60) as table:
            for number, key in enumerate(keys()):
                self.assertEqual(table.run(key, lambda: number), number, key)
            for number, key in enumerate(keys()):
                self.assertEqual(table.run(key, self.fail), number, key)


class Batches(unittest.TestCase):
    def results(self, keys, series):
        return Table().run_many(keys, lambda _: series)

    def test_series_is_read_by_label_or_by_position(self):
        prices = pandas.Series({"tea": 3, "jam": 5})
        self.assertEqual(self.results(["jam", "tea"], prices), [5, 3])
        self.assertEqual(self.results(["jam", "tea"], pandas.Series([5, 3])), [5, 3])
        self.assertEqual(self.results([[7], [8]], pandas.Series([5, 3])), [5, 3])
        self.assertEqual(self.results([1, 0], pandas.Series([3, 5]).loc[[1, 0]]), [5, 3])
        self.assertIs(type(self.results(["jam", "tea"], prices)[0]), int)

    def test_function_that_sorts_its_keys_must_label_its_series(self):
        with self.assertRaisesRegex(ValueError, "reordered"):
            Table().run_many(["tea", "jam"], lambda keys: keys.sort() or pandas.Series([5, 3]))
        labelled = Table().run_many(["tea", "jam"], lambda keys: keys.sort() or pandas.Series([5, 3], index=keys))
        self.assertEqual(labelled, [3, 5])

    def test_series_that_could_give_a_key_the_wrong_result_is_rejected(self):
        self.assertRaisesRegex(TypeError, "tolist", self.results, ["jam", "tea"], pandas.Series([5, 3], index=[9, 4]))
        self.assertRaisesRegex(ValueError, "tolist.*to_dict", self.results, [1, 0], pandas.Series([5, 3]))
        self.assertRaisesRegex(ValueError, "1 results for 2", self.results, ["jam", "tea"], pandas.Series({"tea": 3}))


class Results(Sqlite, unittest.TestCase):
    def test_followers_get_numpy_numbers(self):
        counts = numpy.array([3, 4])
        result = {"rows": counts.sum(), "complete": counts.any(), "mean": numpy.float32(3.5), "by": {counts[0]: 1}}
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            for work in (lambda: result, self.fail):
                got = self.table().run("load", work)
                self.assertEqual(repr(got), "{'rows': 7, 'complete': True, 'mean': 3.5, 'by': {3: 1}}")


if __name__ == "__main__":
    gc.freeze()  # Otherwise each collection would traverse all of pandas.
    unittest.main()
