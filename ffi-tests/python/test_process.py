"""Signals and forks."""

import asyncio
import gc
import os
import signal
import threading
import time
import unittest

from support import PATIENCE, Thread, in_child, onceflight, python, until_waiting
from onceflight import Lead, Table

WAITER = """
import signal, sys, threading, time
from onceflight import Lead, Table

signal.signal(signal.SIGINT, signal.default_int_handler)
table = Table()
lead = table.begin("k")

def tell():
    while table.stats().waiting != 1:
        time.sleep(0.001)
    print("waiting", flush=True)

threading.Thread(target=tell, daemon=True).start()
try:
    {wait}
except KeyboardInterrupt:
    assert table.stats().waiting == 0, "the line was left"
    lead.cancel()
    assert isinstance(table.begin("k", timeout=0), Lead), "the key is free"
    print("interrupted", flush=True)
"""


class Interrupts(unittest.TestCase):
    def assert_interrupted(self, wait):
        with python("-c", WAITER.format(wait=wait)) as child:
            self.assertEqual(child.stdout.readline(), "waiting\n")
            child.send_signal(signal.SIGINT)
            self.assertEqual(child.communicate(timeout=PATIENCE), ("interrupted\n", ""))

    def test_ctrl_c_ends_a_begin(self):
        self.assert_interrupted('table.begin("k")')

    def test_ctrl_c_ends_a_run(self):
        self.assert_interrupted('table.run("k", print, timeout=600)')

    def test_a_wait_of_the_main_thread_keeps_its_place(self):
        """Several slices long, and still the first in line."""
        with Table() as table:
            lead = table.begin("k")

            def later():
                until_waiting(table, 1)
                second = Thread(table.begin, "k")
                until_waiting(table, 2)
                time.sleep(0.2)  # four slices: a wait that lines up anew each time is behind by then
                lead.cancel()
                return second

            second = Thread(later)
            mine = table.begin("k")
            self.assertIsInstance(mine, Lead)
            mine.complete(b"x")
            self.assertEqual(second.result().result().data, b"x")

    def test_other_signals_are_handled_while_the_main_thread_waits(self):
        handled = threading.Event()
        before = signal.signal(signal.SIGUSR1, lambda *_: handled.set())
        try:
            with Table() as table:
                lead = table.begin("k")

                def later():
                    until_waiting(table, 1)
                    os.kill(os.getpid(), signal.SIGUSR1)
                    self.assertTrue(handled.wait(PATIENCE))
                    lead.complete(b"x")

                thread = Thread(later)
                self.assertEqual(table.begin("k").data, b"x")
                thread.result()
        finally:
            signal.signal(signal.SIGUSR1, before)


class Forks(unittest.TestCase):
    def test_a_table_opens_anew_in_each_child(self):
        table = Table(completed_ttl=60)
        table.run("kept", lambda: 1)
        lead = table.begin("k")

        def child():
            begun = [table.run("kept", lambda: 2), table.run("k", lambda: 3), table.run("k", self.fail)]
            grandchild = in_child(lambda: (table.run("k", lambda: 4), table.stats().leads))
            return begun, table.stats().leads, grandchild, table.run("k", self.fail)

        self.assertEqual(in_child(child), "([2, 3, 3], 2, '(4, 1)', 3)")
        lead.complete(b"still mine")
        self.assertEqual((table.begin("k").data, table.run("kept", self.fail)), (b"still mine", 1))

    def test_a_lead_of_the_parent_s_is_refused(self):
        table = Table(completed_ttl=60)
        lead, response = table.begin("k"), table.run("bytes", lambda: b"x")
        own = []

        def child():
            own.append(table.begin("k"))  # with the same number, maybe
            for settle in (lead.complete, lead.cancel, lead.renew, lead.details, lambda: lead.checkpoint(b"x")):
                try:
                    settle()
                    return "no exception"
                except onceflight.Forked as error:
                    told = str(error)
            with lead:
                pass
            own.pop().complete(b"mine")
            return told, table.begin("k").data, table.begin("other").details().attempt

        told = "the parent process began this lead before the fork, and only it can settle it"
        self.assertEqual(in_child(child), str((told, b"mine", 1)))
        lead.complete(response)

    def test_a_closed_table_stays_closed(self):
        table = Table()
        table.close()

        def child():
            with self.assertRaises(onceflight.Closed):
                table.begin("k")

        self.assertEqual(in_child(child), "None")

    def test_the_child_finalizes_nothing_of_its_parent_s(self):
        """A connection, say, that would say good-bye to a server."""
        reader, writer = os.pipe()

        class Connection:
            def __del__(self):
                os.write(writer, b"bye")

        table = Table(completed_ttl=60)
        table.run("k", Connection)

        def child():
            table.run("k", lambda: 1)
            gc.collect()
            os.set_blocking(reader, False)
            try:
                return os.read(reader, 3)
            except BlockingIOError:
                return "nothing"

        self.assertEqual(in_child(child), "nothing")

    def test_a_loop_of_the_child_s_own(self):
        async def main():
            return await asyncio.gather(*(table.aio.run("k", work) for _ in range(3)))

        async def work():
            await asyncio.sleep(0)
            return os.getpid()

        table = Table()
        self.assertEqual(asyncio.run(main()), [os.getpid()] * 3)
        self.assertEqual(in_child(lambda: asyncio.run(main()) == [os.getpid()] * 3), "True")

    def test_a_fork_while_other_threads_run(self):
        with Table(completed_ttl=0.001) as table:
            stop = threading.Event()

            def hammer():
                while not stop.is_set():
                    table.run("k", object)

            threads = [Thread(hammer) for _ in range(3)]
            try:
                self.assertEqual([in_child(lambda: table.run("k", lambda: "own")) for _ in range(10)], ["own"] * 10)
            finally:
                stop.set()
            for thread in threads:
                thread.result()


if __name__ == "__main__":
    unittest.main()
