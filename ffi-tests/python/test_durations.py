"""Tests durations as ``timedelta``, and the warning about a ``renew_before`` above the TTL."""

import asyncio
import unittest
from datetime import timedelta
from unittest import mock

from onceflight import InvalidArgument, Table, Timeout, dedupe
from onceflight._client_options import Options

from stores import Sqlite, Thread

HOUR, MILLISECOND = timedelta(hours=1), timedelta(milliseconds=1)


class Timedeltas(unittest.TestCase):
    def test_options_equal_their_seconds(self):
        names = "completed_ttl lease max_lead offer store_timeout open_timeout stale_for renew_before".split()
        one, other = (Table(**dict.fromkeys(names, value)) for value in (HOUR, 3600))
        self.assertEqual((one._settings, one._staleness), (other._settings, other._staleness))
        self.assertEqual(Options(ttl=HOUR, within=HOUR), Options(ttl=3600, within=3600))

    def test_ttl_of_each_call_accepts_a_timedelta(self):
        table = Table()
        table.run("run", lambda: 1, ttl=HOUR, lease=HOUR, stale_for=HOUR)
        table.run_many(["many"], lambda _: [1], ttl=HOUR)
        asyncio.run(table.aio.run("aio", lambda: 1, ttl=HOUR))
        dedupe(table, ttl=HOUR)(lambda: 1)()
        self.assertEqual(list(dedupe(table, ttl=HOUR, timeout=HOUR)(lambda: (yield 1))()), [1])
        lead = table.begin("begin")
        lead.renew(HOUR)
        lead.complete_for(HOUR)
        table.run("not cached", lambda: 1, ttl=timedelta())
        self.assertEqual(table.stats().completed, 6)

    def test_timeout_accepts_a_timedelta(self):
        table = Table()
        with table.begin("k"), table.one_at_a_time("k"):
            self.assertRaises(Timeout, table.run, "k", str, timeout=MILLISECOND)
            self.assertRaises(Timeout, Thread(table.one_at_a_time("k", timeout=MILLISECOND).__enter__).result)

    def test_negative_duration_is_rejected(self):
        self.assertRaisesRegex(InvalidArgument, "completed_ttl", Table, completed_ttl=-HOUR)
        self.assertRaises(ValueError, Table().run, "k", str, ttl=-HOUR)


class RenewBefore(Sqlite, unittest.TestCase):
    def test_value_above_the_ttl_warns_once(self):
        for count, use in (
            (1, lambda: Table(completed_ttl=60, renew_before=61).run("k", str)),
            (1, lambda: dedupe(Table(), ttl=60, renew_before=61)(lambda: 1)()),
            (1, lambda: Table(completed_ttl=60).run("k", str, renew_before=61)),
            (1, lambda: self.table(renew_before=25 * HOUR)),
            (0, lambda: self.table(renew_before=HOUR)),
            (0, lambda: Table(renew_before=10).run("k", str, ttl=60)),
        ):
            with mock.patch("onceflight._table.stale.logger") as logger:
                use()
            self.assertEqual(logger.warning.call_count, count)


if __name__ == "__main__":
    unittest.main()
