"""Tests examples/python/client_tracker.py against the interface of the exercise that it solves."""

import inspect
import threading
import time
import unittest
from importlib.util import module_from_spec, spec_from_file_location
from unittest import mock

from support import ROOT, Thread

SPEC = spec_from_file_location("client_tracker", ROOT / "examples" / "python" / "client_tracker.py")
example = module_from_spec(SPEC)
SPEC.loader.exec_module(example)


def append(value, key="x"):
    return {"type": "append", "key": key, "value": value}


class Tracker(unittest.TestCase):
    def test_the_signatures_are_those_of_the_exercise(self):
        expected = {
            example.ClientTracker: {
                "__init__": "(self, session_timeout=300)",
                "register_request": "(self, client_id, seq, operation)",
                "record_response": "(self, client_id, seq, response)",
                "gc_expired_sessions": "(self)",
            },
            example.DedupKVStore: {
                "__init__": "(self, kv_store, tracker)",
                "handle_request": "(self, client_id, seq, operation)",
            },
        }
        for cls, methods in expected.items():
            for name, signature in methods.items():
                self.assertEqual(str(inspect.signature(getattr(cls, name))), signature, name)

    def test_a_number_up_to_the_latest_gets_a_cached_response(self):
        tracker = example.ClientTracker()
        for seq in (10, 11):
            self.assertEqual(tracker.register_request("c1", seq, None), (False, None))
            tracker.record_response("c1", seq, {"seq": seq})
        for seq, cached in {11: 11, 10: 10, 5: 11, 0: 11}.items():
            self.assertEqual(tracker.register_request("c1", seq, None), (True, {"seq": cached}))
        self.assertEqual(tracker.register_request("c2", 0, None), (False, None))
        # A falsy response is cached like any other.
        for seq, response in enumerate([None, 0, ""]):
            tracker.record_response("c2", seq, response)
            self.assertEqual(tracker.register_request("c2", seq, None), (True, response))

    def test_any_response_is_replayed_or_reported_as_lost(self):
        tracker = example.ClientTracker()
        for seq, response in enumerate([{1: "a"}, {1, 2}, b"x", (1, 2)]):
            tracker.record_response("c1", seq, response)
            self.assertEqual(tracker.register_request("c1", seq, None), (True, response))
        tracker.record_response("c2", 1, object())
        with self.assertRaisesRegex(ValueError, "was executed.*object"):
            tracker.register_request("c2", 1, None)

    def test_more_clients_than_the_default_capacity_are_tracked(self):
        tracker = example.ClientTracker()
        for client in range(70_000):
            tracker.record_response(client, 1, client)
        self.assertEqual(tracker.register_request(0, 1, None), (True, 0))

    def test_sessions_expire(self):
        tracker = example.ClientTracker(session_timeout=300)
        start = time.monotonic()
        with mock.patch("time.monotonic", lambda: start):
            tracker.record_response("c1", 1, "one")
            self.assertEqual(tracker.gc_expired_sessions(), 0)
        with mock.patch("time.monotonic", lambda: start + 301):
            self.assertEqual(tracker.gc_expired_sessions(), 1)
        self.assertEqual(tracker.register_request("c1", 1, None), (False, None))


class Store(unittest.TestCase):
    def setUp(self):
        self.store = example.DedupKVStore({}, example.ClientTracker())

    def test_concurrent_duplicates_execute_once(self):
        start = threading.Barrier(8)

        def client(number):
            start.wait()
            return [self.store.handle_request(f"c{number % 4}", seq, append("x"))["type"] for seq in range(50)]

        for thread in [Thread(client, number) for number in range(8)]:
            self.assertEqual(thread.result(), ["append_ok"] * 50)
        # Two threads send the same requests.
        self.assertEqual((self.store.executed, self.store.kv), (200, {"x": "x" * 200}))

    def test_invalid_request_blocks_no_other_request(self):
        for bad in (None, {}, {"type": "append"}, {"type": "none", "key": "x"}, append(7), append(b"")):
            with self.subTest(bad), self.assertRaises((TypeError, KeyError, ValueError)):
                self.store.handle_request("c1", 1, bad)
            good = Thread(self.store.handle_request, "c2", 1, append("a"))
            self.assertEqual(good.result()["value"], "a")
        self.assertEqual(self.store.handle_request("c1", 1, append("b"))["value"], "ab")


if __name__ == "__main__":
    unittest.main()
