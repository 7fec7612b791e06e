"""Tests ``onceflight_forget_if`` and ``onceflight_fallback`` through the C ABI."""

import unittest
from ctypes import byref, c_void_p

from capi import *

HOUR_MS = 3_600_000


class Cache(unittest.TestCase):
    def test_forget_if_needs_the_same_status_and_bytes(self):
        with a_table(completed_ttl_ms=HOUR_MS) as table:
            self.assertEqual(api.insert(table, b"k", 1, 200, b"old", 3), OK)
            seen = [(201, b"old"), (200, b"new"), (200, b"old"), (200, b"old")]
            removed = [api.forget_if(table, b"k", 1, status, data, len(data)) for status, data in seen]
            self.assertEqual(removed, [0, 0, 1, 0])
            self.assertEqual(api.forget_if(None, b"k", 1, 200, b"old", 3), E_NULL)

    def test_only_an_early_refresh_has_a_fallback(self):
        for stale_for_ms, has_fallback in [(0, True), (HOUR_MS, False)]:
            with a_table(completed_ttl_ms=HOUR_MS, renew_before_ms=HOUR_MS, stale_for_ms=stale_for_ms) as table:
                self.assertEqual(api.insert(table, b"k", 1, 200, b"old", 3), OK)
                lead = begin(table, b"k").lead
                response = c_void_p()
                self.assertEqual(api.fallback(table, lead, byref(response)), OK)
                self.assertEqual(bool(response), has_fallback)
                api.response_free(response)
                self.assertEqual(api.fallback(table, lead, None), E_NULL)
