"""Tests completion without a stored response, and the non-blocking settle calls, on an in-memory table."""

import unittest

from capi import *  # noqa: F403
from capi import E_NOT_KEPT, E_UNKNOWN


class Settling(unittest.TestCase):
    def test_work_without_a_stored_response_is_not_repeated(self):
        with a_table(completed_ttl_ms=FOREVER) as t, a_queue() as q:
            self.assertEqual(api.complete_unkept(t, begin(t, b"a").lead, 7), OK)
            self.assertEqual(api.complete_unkept_async(t, begin(t, b"b").lead, 7, q, 1), OK)
            for key in (b"a", b"b"):
                self.assertEqual(begin(t, key).code, E_NOT_KEPT)

    def test_table_reports_whether_an_abandoned_lead_blocks_its_key(self):
        for at_most_once, next_code in ((0, LEAD), (1, E_UNKNOWN)):
            with a_table(at_most_once=at_most_once, completed_ttl_ms=FOREVER) as t:
                self.assertEqual(api.table_is_at_most_once(t), at_most_once)
                self.assertEqual(api.abandon(t, begin(t, b"a").lead), OK)
                self.assertEqual(begin(t, b"a").code, next_code)

    def test_in_memory_settle_finishes_without_an_event(self):
        with a_table(completed_ttl_ms=FOREVER) as t, a_queue() as q:
            self.assertEqual(api.complete_async(t, begin(t, b"a").lead, 7, b"x", 1, DEFAULT, q, 1), OK)
            self.assertEqual((begin(t, b"a").status, begin(t, b"a").data), (7, b"x"))
            self.assertEqual(api.cancel_async(t, begin(t, b"b").lead, q, 2), OK)
            self.assertEqual(api.abandon_async(t, begin(t, b"b").lead, q, 3), OK)
            self.assertIsNone(next_event(q, 0))

    def test_async_failure_reaches_the_follower_before_a_later_posted_event(self):
        with a_table() as t, a_queue() as q:
            lead = begin(t, b"a").lead
            self.assertEqual(begin_async(t, q, 1, b"a").code, PENDING)
            self.assertEqual(api.fail_with_async(t, lead, 502, b"down", 4, q, 2), OK)
            self.assertEqual(api.queue_post(q, 3), OK)
            tag, outcome = next_event(q)
            self.assertEqual((tag, outcome.code, outcome.status, outcome.data), (1, SHARED, 502, b"down"))
            tag, outcome = next_event(q)
            self.assertEqual((tag, outcome.code), (3, OK))


if __name__ == "__main__":
    unittest.main()
