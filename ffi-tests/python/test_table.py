"""The package: begin, Lead, Response, errors, stats."""

import gc
import os
import pickle
import threading
import unittest
from pathlib import Path

from support import Thread, onceflight, until, until_waiting
from onceflight import BYPASS, Lead, Response, Table


class Begins(unittest.TestCase):
    def test_lead_share_replay(self):
        with Table(completed_ttl=60) as table:
            lead = table.begin("k")
            self.assertIsInstance(lead, Lead)
            follower = Thread(table.begin, b"k")  # str keys are UTF-8
            until_waiting(table, 1)
            lead.complete(b"body", status=200)
            self.assertTrue(lead.settled)
            shared, replayed = follower.result(), table.begin("k")
            for got, role in ((shared, False), (replayed, True)):
                self.assertIsInstance(got, Response)
                self.assertEqual((got.status, got.data, len(got), got.replayed), (200, b"body", 4, role))
                self.assertEqual(bytes(got.view), b"body")
            stats = table.stats()
            self.assertEqual((stats.leads, stats.shared, stats.replayed, stats.timeouts), (1, 1, 1, 0))

    def test_wrong_arguments_are_told_with_right_ones(self):
        table = Table()
        for call, right in (
            (lambda: Table(Path("once.db")), "url='sqlite:"),
            (lambda: table.run("k", str, ttl="60"), "such as 60"),
            (lambda: table.begin("k", timeout=[5]), "such as 60"),
            (lambda: pickle.dumps(table), "URL of a store"),
        ):
            with self.subTest(right), self.assertRaisesRegex(TypeError, right):
                call()

    def test_a_view_outlives_everything_else(self):
        table = Table(completed_ttl=60)
        table.begin("k").complete(b"x" * 1000)
        view = table.begin("k").view
        table.close()
        del table
        gc.collect()
        self.assertEqual(bytes(view), b"x" * 1000)
        self.assertTrue(view.readonly)

    def test_responses_are_freed(self):
        def resident():
            return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

        if not Path("/proc/self/statm").exists():
            self.skipTest("no /proc")
        body = b"x" * (1 << 20)
        with Table(completed_ttl=600) as table:
            before = resident()
            for _ in range(200):
                table.begin("k").complete(body)
                got = table.begin("k")
                self.assertEqual(len(got.view), len(got.data))
                table.forget("k")
            self.assertLess(resident() - before, 100 << 20)  # of 200 MiB

    def test_empty_response(self):
        with Table(completed_ttl=60) as table:
            table.begin("").complete()
            got = table.begin(b"")
            self.assertEqual((got.data, bytes(got.view), bool(got)), (b"", b"", True))

    def test_keys_and_bodies_of_any_bytes_like(self):
        with Table(completed_ttl=60) as table:
            table.begin(bytearray(b"\xff\0")).complete(memoryview(b"\0\xfe"))
            self.assertEqual(table.begin(memoryview(b"\xff\0")).data, b"\0\xfe")

    def test_decline(self):
        with Table() as table:
            lead = table.begin("k")
            follower = Thread(table.begin, "k")
            until_waiting(table, 1)
            lead.decline()
            self.assertIs(follower.result(), BYPASS)

    def test_complete_for(self):
        with Table(completed_ttl=60) as table:
            table.begin("k").complete_for(0, b"x")
            self.assertEqual(table.stats().completed, 0)
            table.begin("k", ttl=0).complete(b"x")
            self.assertEqual(table.stats().completed, 0)

    def test_an_exception_abandons(self):
        with Table() as table:
            with self.assertRaises(KeyError), table.begin("k") as lead:
                follower = Thread(table.begin, "k")
                until_waiting(table, 1)
                raise KeyError
            self.assertTrue(lead.settled)
            successor = follower.result()
            self.assertEqual(successor.details().attempt, 2)
            successor.cancel()

    def test_a_dropped_lead_abandons(self):
        with Table() as table:
            table.begin("k")
            gc.collect()
            self.assertEqual(table.begin("k", timeout=0).details().attempt, 2)

    def test_a_lead_is_dropped_at_once_after_an_error(self):
        """The exception's trace had it in a cycle, and all others waited until that was collected."""

        def work():
            lead = table.begin("k")
            try:
                lead.complete(b"too long")
            except onceflight.TooLarge:
                pass

        gc.disable()
        try:
            with Table(max_response_len=4, completed_ttl=60) as table:
                work()
                with self.assertRaises(onceflight.NotKept):
                    table.begin("k", timeout=60)
        finally:
            gc.enable()

    def test_checkpoint_and_fence(self):
        with Table() as table:
            first = table.begin("k")
            fence = first.details().fence
            first.renew(60)
            first.checkpoint(b"half\0way")
            first.abandon()
            second = table.begin("k")
            details = second.details()
            self.assertEqual((details.attempt, details.checkpoint), (2, b"half\0way"))
            self.assertGreater(details.fence, fence)

    def test_recover(self):
        with self.assertRaisesRegex(ValueError, "the opposite of"):
            Table(on_lease_expired="take_over", at_most_once=True)
        with Table(at_most_once=True, completed_ttl=60) as table:
            table.begin("k").abandon()
            self.assertEqual(table.stats().in_flight, 0, "nobody works on it")
            with self.assertRaises(onceflight.Unknown):
                table.begin("k")
            self.assertIsInstance(table.begin("k", recover=True), Lead)


class Errors(unittest.TestCase):
    def test_each_kind(self):
        with Table(max_key_len=10, max_response_len=100, max_in_flight=2) as table:
            lead = table.begin("k", fingerprint=b"a")
            for error, call in {
                onceflight.Timeout: lambda: table.begin("k", fingerprint=b"a", timeout=0.01),
                onceflight.Mismatch: lambda: table.begin("k", fingerprint=b"b"),
                onceflight.TooLarge: lambda: table.begin("k" * 11),
            }.items():
                with self.assertRaises(error) as caught:
                    call()
                self.assertIsInstance(caught.exception, onceflight.OnceflightError)
                self.assertLess(caught.exception.code, 0)
                self.assertTrue(str(caught.exception))
            with self.assertRaises(onceflight.TooLarge):
                lead.complete(b"x" * 101)
            self.assertFalse(lead.settled)
            other = table.begin("other")
            with self.assertRaises(onceflight.Overloaded):
                table.begin("third")
            lead.complete(b"")
            with self.assertRaises(onceflight.Stale):
                lead.complete(b"")
            other.cancel()
            self.assertEqual(table.stats().timeouts, 1)
        with self.assertRaises(onceflight.Closed):
            table.begin("k")

    def test_timeout_is_a_timeout_error(self):
        with Table() as table:
            lead = table.begin("k")
            for timeout in (0, 0.01):
                with self.assertRaises(TimeoutError):
                    table.begin("k", timeout=timeout)
            self.assertEqual(table.stats().timeouts, 2)
            lead.cancel()

    def test_fail_all(self):
        with Table(on_cancel="fail_all") as table:
            lead = table.begin("k")
            follower = Thread(table.begin, "k")
            until_waiting(table, 1)
            lead.cancel()
            with self.assertRaises(onceflight.Cancelled):
                follower.result()

    def test_a_taken_over_lead_is_stale(self):
        with Table(lease=0.01) as table:
            first = table.begin("k")
            second = table.begin("k")
            with self.assertRaises(onceflight.Stale):
                first.complete(b"late")
            second.complete(b"")

    def test_arguments(self):
        with Table() as table:
            with self.assertRaises(ValueError):
                table.begin("k", timeout=-1)
            with self.assertRaises(ValueError):
                table.begin("k", timeout=float("nan"))
            table.begin("k", timeout=float("inf")).cancel()
        with self.assertRaisesRegex(ValueError, "on_cancel='whatever'.*such as on_cancel='promote'"):
            Table(on_cancel="whatever")
        with self.assertRaisesRegex(ValueError, "lease=0.*such as lease=30"):
            Table(lease=0)
        Table(max_in_flight=1e6).close()

    def test_close_wakes_and_leads_still_settle(self):
        table = Table()
        lead = table.begin("k")
        followers = [Thread(table.begin, "k") for _ in range(3)]
        until_waiting(table, 3)
        table.close()
        for follower in followers:
            with self.assertRaises(onceflight.Closed):
                follower.result()
        lead.complete(b"")
        table.close()  # twice is fine


class Threads(unittest.TestCase):
    def test_the_gil_is_released_while_a_follower_waits(self):
        with Table() as table:
            lead = table.begin("k")
            follower = Thread(table.begin, "k")
            until_waiting(table, 1)  # this thread goes on only if the other has given up the GIL
            for _ in range(1000):
                pass
            lead.complete(b"")
            self.assertEqual(follower.result().data, b"")

    def test_a_crowd_shares(self):
        with Table() as table:
            lead = table.begin("k")
            crowd = [Thread(table.begin, "k") for _ in range(64)]
            until_waiting(table, 64)
            lead.complete(b"shared")
            self.assertEqual({thread.result().data for thread in crowd}, {b"shared"})

    def test_leads_may_be_settled_by_another_thread(self):
        with Table() as table:
            lead = table.begin("k")
            Thread(lead.complete, b"").result()
            self.assertTrue(lead.settled)

    def test_a_storm_adds_up(self):
        with Table() as table:
            begun = threading.Barrier(8)
            counted = [0] * 8

            def worker(number):
                begun.wait()
                for turn in range(200):
                    got = table.begin(str(turn % 5))
                    counted[number] += 1
                    if isinstance(got, Lead):
                        [got.complete, got.cancel, got.abandon, got.decline][turn % 4]()

            for thread in [Thread(worker, number) for number in range(8)]:
                thread.result()
            until_waiting(table, 0)
            stats = table.stats()
            self.assertEqual(sum(counted), 1600)
            self.assertEqual(stats.leads + stats.shared + stats.replayed + stats.bypassed, 1600)
            self.assertEqual((stats.timeouts, stats.stale, stats.waiting), (0, 0, 0))


class SameThread(unittest.TestCase):
    def test_a_wait_for_oneself_would_deadlock(self):
        def twice():
            with table.begin("k\0a", same_thread=True) as lead:
                for timeout in (None, 600):
                    with self.assertRaises(onceflight.WouldDeadlock):
                        table.begin("k\0a", same_thread=True, timeout=timeout)
                with self.assertRaises(onceflight.Timeout):
                    table.begin("k\0a", same_thread=True, timeout=0)
                with self.assertRaises(onceflight.TooLarge):
                    lead.complete(b"x" * 101)  # refused, so it still leads
                with self.assertRaises(onceflight.WouldDeadlock):
                    table.begin("k\0a", same_thread=True)
                table.begin("k\0b", same_thread=True).cancel()

        with Table(max_response_len=100) as table:
            twice()
            Thread(twice).result()
            self.assertEqual(table._core.leading, {})

    def test_a_lead_settled_elsewhere_leaves_nothing(self):
        with Table() as table:
            Thread(table.begin("k", same_thread=True).cancel).result()
            self.assertEqual(table._core.leading, {})


class Hashes(unittest.TestCase):
    def test_fingerprint(self):
        self.assertEqual(onceflight.fingerprint("a", b"b"), onceflight.fingerprint("a", "b"))
        self.assertNotEqual(onceflight.fingerprint("ab", "c"), onceflight.fingerprint("a", "bc"))
        with self.assertRaises(ValueError):
            onceflight.fingerprint("a", secret=b"short")

    def test_request_key(self):
        one = onceflight.request_key("GET", "/", [("Accept", "a"), ("Cookie", b"b")])
        self.assertEqual(one, onceflight.request_key("GET", "/", [("cookie", "b"), ("accept", "a")]))
        self.assertNotEqual(one, onceflight.request_key("GET", "/", [("Accept", "a")]))
        self.assertEqual(len(one), 16)


if __name__ == "__main__":
    unittest.main()
