"""Tests that the thread that frees expired results ends with its table."""

import gc
import threading
import unittest
import weakref

from test_stale import LONG

from onceflight import Table, dedupe

from support import until


class Result:
    pass


class ExpiryThread(unittest.TestCase):
    def thread_started_by(self, call):
        before = set(threading.enumerate())
        call()
        (thread,) = set(threading.enumerate()) - before
        return thread

    def assert_ends(self, thread):
        until(lambda: not thread.is_alive(), "the end of the thread")

    def test_it_ends_when_the_table_is_closed(self):
        with Table(completed_ttl=LONG) as table:
            thread = self.thread_started_by(lambda: table.run("k", Result))
        self.assert_ends(thread)

    def test_it_ends_when_the_table_is_freed(self):
        tables = [Table(completed_ttl=LONG)]
        thread = self.thread_started_by(lambda: tables[0].run("k", Result))
        tables.clear()
        self.assert_ends(thread)

    def test_it_ends_when_a_decorated_function_is_collected(self):
        functions = [dedupe(Table(), ttl=LONG)(lambda: 1)]
        functions.append(functions)
        thread = self.thread_started_by(functions[0])
        del functions
        gc.collect()
        self.assert_ends(thread)

    def test_earlier_expiry_replaces_it(self):
        with Table(completed_ttl=LONG) as table:
            thread = self.thread_started_by(lambda: table.run("lasting", Result))
            brief = weakref.ref(table.run("brief", Result, ttl=0.001))
            self.assert_ends(thread)
            until(lambda: brief() is None, "the expiry")


if __name__ == "__main__":
    unittest.main()
