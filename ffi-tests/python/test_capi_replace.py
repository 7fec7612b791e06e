"""Tests ``onceflight_replace`` and ``ONCEFLIGHT_GUARD`` through the C ABI."""

import tempfile
import unittest
from ctypes import byref, c_void_p

from capi import *

GUARD = header_macros()["GUARD"]
HOUR_MS = 3_600_000


def replace(table, data, guard=0, **settings):
    return api.replace(table, byref(request(b"k", **settings)), guard, 200, data, len(data))


class Replace(unittest.TestCase):
    def over_store(self):
        directory, out = tempfile.TemporaryDirectory(), c_void_p()
        self.addCleanup(directory.cleanup)
        self.assertEqual(api.table_open(f"sqlite:{directory.name}/records.db".encode(), None, byref(out)), OK)
        self.addCleanup(api.table_free, out.value)
        return out.value

    def test_response_is_cached_with_the_options_of_the_request(self):
        with a_table() as in_memory:
            for each in (in_memory, self.over_store()):
                self.assertEqual(replace(each, b"old", ttl_ms=HOUR_MS, fingerprint=b"tea"), OK)
                self.assertEqual(replace(each, b"new", ttl_ms=HOUR_MS, fingerprint=b"coffee"), OK)
                self.assertEqual(begin_request(each, b"k", fingerprint=b"coffee").data, b"new")
                self.assertEqual(begin_request(each, b"k", fingerprint=b"tea").code, CODES["E_MISMATCH"])

    def test_forget_and_evict_end_the_guard(self):
        for remove in (lambda: api.forget(store, b"k", 1), lambda: api.evict(store, b"", 0, b"k", 1)):
            store = self.over_store()
            guard = begin_request(store, b"k", flags=GUARD).lead
            self.assertEqual([replace(store, b"old", guard), begin(store, b"k").data], [OK, b"old"])
            remove()
            self.assertEqual([replace(store, b"outdated", guard), begin(store, b"k").code], [CODES["E_STALE"], LEAD])

    def test_replace_waits_for_running_work_over_a_store(self):
        store = self.over_store()
        lead = begin(store, b"k").lead
        self.assertEqual(replace(store, b"new", timeout_ms=0), CODES["E_TIMEOUT"])
        replacing = Thread(replace, store, b"new")
        until_waiting(store, 1)
        self.assertEqual([complete(store, lead, b"old"), replacing.result()], [OK, OK])
        self.assertEqual(begin(store, b"k").data, b"new")

    def test_invalid_calls_change_nothing(self):
        with a_table(completed_ttl_ms=HOUR_MS, max_response_len=3) as in_memory:
            self.assertEqual(replace(in_memory, b"old"), OK)
            for code, name in (
                (replace(None, b"new"), "E_NULL"),
                (api.replace(in_memory, None, 0, 200, b"new", 3), "E_NULL"),
                (replace(in_memory, b"long"), "E_TOO_LARGE"),
                (replace(in_memory, b"new", ttl_ms=0), "E_INVALID"),
                (replace(in_memory, b"new", flags=GUARD), "E_INVALID"),
                (replace(in_memory, b"new", guard=1), "E_UNSUPPORTED"),
                (begin_request(in_memory, b"k", flags=GUARD).code, "E_UNSUPPORTED"),
            ):
                self.assertEqual(code, CODES[name], name)
            self.assertEqual(begin(in_memory, b"k").data, b"old")


if __name__ == "__main__":
    unittest.main()
