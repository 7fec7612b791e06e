"""Tests the in-memory fast path of a function with its own ``ttl``."""

import math
import unittest
from unittest import mock

from onceflight import Table, dedupe

from stores import Thread
from support import until_waiting


class OwnTtl(unittest.TestCase):
    def test_function_ttl_overrides_the_table_ttl_on_the_fast_path(self):
        for table_ttl, function_ttl, leads in ((0, 3600, 1), (3600, 0, 2), (3600, math.inf, 1), (3600, 3600, 1)):
            with self.subTest(table_ttl=table_ttl, function_ttl=function_ttl), Table(completed_ttl=table_ttl) as table:
                rows = dedupe(table, key=str, ttl=function_ttl)(lambda day: [day])
                with mock.patch.object(table, "_follow", self.fail):
                    self.assertEqual([rows(1), rows(1)], [[1], [1]])
                self.assertEqual((table.stats().leads, table.stats().completed), (leads, 2 - leads))

    def test_function_ttl_applies_to_a_promoted_follower(self):
        class Interrupt(BaseException):
            pass

        with Table() as table:
            followers = []

            @dedupe(table, key=str, ttl=3600)
            def rows(day):
                if not followers:
                    followers.append(None)
                    followers.append(Thread(rows, day))
                    until_waiting(table, 1)
                    raise Interrupt
                return [day]

            self.assertRaises(Interrupt, rows, 1)
            self.assertIs(followers[1].result(), rows(1))
            self.assertEqual(table.stats().timeouts, 0)


if __name__ == "__main__":
    unittest.main()
