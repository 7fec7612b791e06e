"""Tests the logging of events that no call can report, such as a takeover or a store outage."""

import unittest

from stores import PATIENCE, Sqlite
from support import in_child, python, until

TOOK_OVER = "took over from a leader that was lost, or failed"

# Prints the process's threads. A second argument configures logging first.
THREADS = """
import logging, sys, threading
from onceflight import Table

if sys.argv[2:]:
    logging.basicConfig()
table = Table(sys.argv[1])
assert threading.active_count() == 1, "a process that forks now has no other threads"
with table:
    table.run("k", lambda: 1)
    print(sorted(thread.name for thread in threading.enumerate()))
"""

# Exits while the listener thread is handling an event. The handler continues only once the exit has begun.
EXIT_WHILE_LOGGING = """
import logging, multiprocessing, sys, threading
from onceflight import Table
from onceflight._table import events

taken, flushing = threading.Event(), threading.Event()

def hold(record):
    taken.set()
    return flushing.wait()

def flush(original=events.flush):
    if taken.is_set():
        flushing.set()
    original()

def main():
    table = Table(sys.argv[1], lease=0.05, heartbeat=False)
    lost = table.begin(sys.argv[2])
    table.begin(sys.argv[2]).cancel()
    taken.wait()

logging.basicConfig(stream=sys.stdout)
events.logger.addFilter(hold)
events.flush = flush
if sys.argv[2] == "worker":
    multiprocessing.get_context("fork").Process(target=main).start()
else:
    main()
"""

# Exits while the check for a moved function is still running.
EXIT_WHILE_CHECKING = """
import atexit, sys, threading
from onceflight import Table, dedupe
from onceflight._dedupe import module_check

exiting = threading.Event()
atexit.register(exiting.set)
module_check.EXIT_TIMEOUT = 600
module_check._check = lambda *_: exiting.wait() and Table(sys.argv[1]).run("check", lambda: print("checked"))

dedupe(Table(sys.argv[1]), key=str)(len)("Monday")
"""


class Logger(Sqlite, unittest.TestCase):
    def log_takeover(self):
        """Causes a takeover, and returns its log line."""
        with self.assertLogs("onceflight") as logs:
            table, key = self.table(lease=0.05, heartbeat=False), self.key()
            table.begin(key)
            table.begin(key).cancel()
            until(lambda: logs.output, "an event")
        self.assertNotIn(key, str(logs.output))
        return logs.output[0]

    def test_takeover_is_logged(self):
        self.assertIn(TOOK_OVER, self.log_takeover())

    def test_forked_child_starts_its_own_listener(self):
        self.log_takeover()
        self.setUp()
        self.assertIn(TOOK_OVER, in_child(self.log_takeover))

    def test_store_outage_and_recovery_are_logged(self):
        with self.assertLogs("onceflight") as logs:
            lead = self.table(lease=0.4, store_timeout=0.2).begin(self.key())
            locker = self.locked()
            until(lambda: "is not responding" in str(logs.output), "the outage")
            locker.communicate("")
            until(lambda: "is available again" in str(logs.output), "its end")
        lead.cancel()

    def test_exit_waits_for_an_event_that_is_being_logged(self):
        for where in ("main", "worker"):
            with self.subTest(where), python("-c", EXIT_WHILE_LOGGING, self.url, where) as process:
                self.assertIn(TOOK_OVER, process.communicate(timeout=PATIENCE)[0])

    def test_exit_waits_for_the_check_for_a_moved_function(self):
        with python("-c", EXIT_WHILE_CHECKING, self.url) as process:
            self.assertEqual(process.communicate(timeout=PATIENCE), ("checked\n", ""))

    def test_no_listener_starts_without_log_handlers(self):
        for arguments, names in (([], "['MainThread']\n"), (["logs"], "['MainThread', 'onceflight-log']\n")):
            with python("-c", THREADS, self.url, *arguments) as process:
                self.assertEqual(process.communicate(timeout=PATIENCE), (names, ""))


if __name__ == "__main__":
    unittest.main()
