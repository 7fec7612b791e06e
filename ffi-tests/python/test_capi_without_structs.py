"""Tests the C functions for languages in which structs are awkward, and struct sizes without padding."""

import ctypes
import subprocess
import sys
import tempfile
import unittest

from capi import *  # noqa: F403
from capi import CODES, LIBRARY

UNLOAD = """
import _ctypes, ctypes, os, sys
library = ctypes.CDLL(sys.argv[1])
table = ctypes.c_void_p()
assert library.onceflight_table_new(None, ctypes.byref(table)) == 0
library.onceflight_table_free(table)
_ctypes.dlclose(library._handle)
ctypes.CDLL(sys.argv[1], mode=os.RTLD_NOLOAD)  # This raises if the library was unloaded.
"""


class Plain(unittest.TestCase):
    def test_an_event_arrives_without_a_struct(self):
        tag, outcome, lead, response = ctypes.c_uint64(), ctypes.c_int32(), ctypes.c_uint64(), ctypes.c_void_p()
        outs = [ctypes.byref(out) for out in (tag, outcome, lead, response)]
        with a_table() as t, a_queue() as q:
            self.assertEqual(api.begin_queued(t, b"k", 1, FOREVER, q, 7, *outs[2:]), LEAD)
            leader = lead.value
            self.assertEqual(api.begin_queued(t, b"k", 1, FOREVER, q, 7, *outs[2:]), PENDING)
            self.assertEqual(api.queue_take(q, 0, *outs), E_TIMEOUT)
            self.assertEqual(api.complete(t, leader, 200, b"done", 4), OK)
            self.assertEqual(api.queue_take(q, FOREVER, *outs), OK)
            self.assertEqual((tag.value, outcome.value, lead.value), (7, SHARED, 0))
            self.assertEqual(api.response_status(response), 200)
            api.response_free(response)

    def test_begin_and_complete_work_through_an_event(self):
        event, other = Event(ctypes.sizeof(Event)), Event(ctypes.sizeof(Event))
        with a_table(completed_ttl_ms=FOREVER) as t:
            self.assertEqual(api.begin_event(t, b"k", 1, ctypes.byref(event)), LEAD)
            self.assertEqual(api.begin_event(t, b"k", 1, ctypes.byref(other)), E_TIMEOUT)
            self.assertEqual((other.lead, other.response), (0, None))
            self.assertEqual(api.complete_event(t, ctypes.byref(event)), OK)
            self.assertEqual(api.complete_event(t, ctypes.byref(event)), CODES["E_STALE"])
            self.assertEqual(api.begin_event(t, b"k", 1, ctypes.byref(other)), REPLAYED)
            self.assertEqual(read(other.response), (-(2**31), event.lead.to_bytes(8, sys.byteorder)))
            api.response_free(other.response)
            self.assertEqual(api.begin_event(t, b"k", 1, None), CODES["E_NULL"])
            self.assertEqual(api.complete_event(t, None), CODES["E_NULL"])

    def test_blocking_queue_has_no_descriptor(self):
        queue = ctypes.c_void_p()
        self.assertEqual(api.queue_new_blocking(ctypes.byref(queue)), OK)
        self.assertEqual(api.queue_fd(queue), -1)
        with a_table() as t:
            lead = begin(t, b"k").lead
            self.assertEqual(begin_async(t, queue, 1, b"k").code, PENDING)
            waiting = Thread(next_event, queue)
            self.assertEqual(complete(t, lead, b"x"), OK)
            self.assertEqual(waiting.result()[1].data, b"x")
            self.assertIsNone(next_event(queue, 0))
        api.queue_free(queue)

    def test_leader_can_count_its_followers(self):
        count = ctypes.c_uint64(7)
        with a_table(completed_ttl_ms=FOREVER) as t, a_queue() as q:
            lead = begin(t, b"k").lead
            self.assertEqual(api.followers(t, lead), 0)
            for tag in (1, 2):
                begin_async(t, q, tag, b"k")
            self.assertEqual(api.followers(t, lead), 2)
            self.assertEqual(api.complete_counted(t, lead, 0, b"x", 1, count), OK)
            self.assertEqual((count.value, api.followers(t, lead)), (2, 0))
            self.assertEqual(api.complete_counted(t, lead, 0, b"x", 1, count), CODES["E_STALE"])
            self.assertEqual(count.value, 0)
        with a_table() as t:
            self.assertEqual(api.complete_counted(t, begin(t, b"k").lead, 0, b"x", 1, count), OK)
            self.assertEqual(count.value, 0)
            self.assertEqual(api.complete_counted(t, begin(t, b"k").lead, 0, b"x", 1, None), E_NULL)
        self.assertEqual(api.followers(None, 1), 0)

    def test_store_rejects_object_results(self):
        count, table = ctypes.c_uint64(), ctypes.c_void_p()
        with tempfile.TemporaryDirectory() as directory:
            self.assertEqual(api.table_open(f"sqlite:{directory}/a.db".encode(), None, table), OK)
            lead = begin(table, b"k").lead
            self.assertEqual(api.complete_object(table, lead, 7, None, count), CODES["E_INVALID"])
            self.assertEqual(api.abandon_with_object(table, lead, 0, b"", 0, 7, None, count), CODES["E_INVALID"])
            self.assertEqual(api.complete(table, lead, 0, b"", 0), OK)
            api.table_free(table)
        self.assertIsNone(api.response_object(None))

    def test_library_stays_loaded_after_dlclose(self):
        subprocess.run([sys.executable, "-c", UNLOAD, LIBRARY], check=True)

    def test_options_are_set_by_their_names(self):
        options = api.options_new()
        for name in SETTERS:
            self.assertEqual(api.options_set(options, name.encode(), DEFAULT), OK, name)
        self.assertEqual(api.options_set(options, b"lease_ms", 0), E_INVALID)
        self.assertEqual(api.options_set(options, b"lease", 5), E_INVALID)
        self.assertEqual(api.options_set(options, None, 5), E_NULL)
        api.options_free(options)


if __name__ == "__main__":
    unittest.main()
