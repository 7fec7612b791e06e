"""Tests file locking when Python's sqlite3 and a Table open the same file, each with its own copy of SQLite."""

import contextlib
import os
import signal
import sqlite3
import sys
import unittest
from pathlib import Path

from stores import PATIENCE, Sqlite, Thread
from support import onceflight, python, until

# Runs each key that it reads from its input, and prints 1 if it did the work or 0 if it got a replay.
WORKER = """
import sys
from onceflight import Table

for key in sys.stdin:
    done = []
    with Table(sys.argv[1]) as table:
        table.run(key.strip(), lambda: done.append(1))
    print(len(done), flush=True)
"""

WRITER = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"

# Forks a child that outlives it, and then waits to be killed.
PARENT = """
import os, signal, sys
from onceflight import Table

table = Table(sys.argv[1])
table.run("k", lambda: 1)
if os.fork() == 0:
    print("forked", flush=True)
    sys.stdin.read()
    os._exit(0)
signal.pause()
"""

# Closes a table whose file another process uses, and gives the numbers of the remaining descriptors to a file of its
# own, as a daemon does. It then calls the function `action`, and prints what has happened to its descriptors.
DAEMON = """
import os, sys
from onceflight import Table

url, own_file, action = sys.argv[1:]

def descriptors():
    return {int(number) for number in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{number}")}

def use_table():
    with Table(url) as table:
        table.run(os.urandom(16), lambda: 1)

def fork():
    if os.fork() != 0:
        os._exit(os.waitstatus_to_exitcode(os.wait()[1]))

def close_other_table():
    other_table.close()

other_table = Table(f"{url}.other")
other_table.run("k", lambda: 1)
own = os.open(own_file, os.O_RDWR | os.O_CREAT)
before = descriptors()
use_table()
kept = descriptors() - before
assert kept
for number in kept:
    os.dup2(own, number)
globals()[action]()
print("closed:", len(kept - descriptors()), "offset:", os.lseek(own, 0, os.SEEK_CUR))
"""


class TwoCopies(Sqlite, unittest.TestCase):
    def connect(self, **options):
        """Returns a context manager for a connection that is closed on exit."""
        return contextlib.closing(sqlite3.connect(self.path, isolation_level=None, **options))

    def charge(self, key):
        with self.connect(timeout=PATIENCE) as connection:
            connection.execute("INSERT INTO charges VALUES (?)", [key])

    def charged(self):
        with self.connect() as connection:
            self.assertEqual(connection.execute("PRAGMA integrity_check").fetchone(), ("ok",))
            return sorted(key for (key,) in connection.execute("SELECT key FROM charges"))

    def make_charges(self):
        with self.connect() as connection:
            connection.execute("CREATE TABLE charges (key)")

    def worker(self):
        worker = python("-c", WORKER, self.url, stdin=-1)
        self.addCleanup(worker.communicate)
        return worker

    def run_in_worker(self, worker, key):
        """Sends a key to the worker, and returns the line that says whether the worker did the work."""
        worker.stdin.write(f"{key}\n")
        worker.stdin.flush()
        return worker.stdout.readline()

    def test_nothing_is_done_twice_while_sqlite3_opens_and_closes_the_file(self):
        for first in ("sqlite3", "the table"):
            with self.subTest(first=first):
                self.setUp()
                if first == "the table":
                    self.table().run("opens it", lambda: 1)
                self.make_charges()
                table, worker = self.table(), self.worker()
                keys = [f"order {number}" for number in range(5)]
                for key in keys:
                    table.run(key, lambda key=key: self.charge(key))
                    self.assertEqual(self.run_in_worker(worker, key), "0\n")
                self.assertEqual(self.charged(), keys)

    def test_threads_and_processes_do_everything_once(self):
        self.make_charges()
        table, keys = self.table(), [f"order {number:02}" for number in range(40)]

        def others():
            worker = self.worker()
            return [self.run_in_worker(worker, f"other {key}") for key in keys]

        def mine(keys):
            for key in keys:
                table.run(key, lambda: self.charge(key))

        threads = [Thread(others), Thread(mine, keys), Thread(mine, keys), Thread(mine, keys[::-1])]
        self.assertEqual(threads[0].result(), ["1\n"] * len(keys))
        for thread in threads[1:]:
            thread.result()
        self.assertEqual(self.charged(), keys)
        for key in keys:
            self.assertIsNone(self.table().run(f"other {key}", self.fail))

    def test_a_lock_of_sqlite3_keeps_the_table_out(self):
        table = self.table(store_timeout=0.2)
        table.run("opens it", lambda: 1)
        with self.connect() as connection:
            connection.execute("BEGIN IMMEDIATE")
            with self.assertRaisesRegex(onceflight.StoreFailed, "write lock"):
                table.begin("k")
            connection.execute("ROLLBACK")
            self.assertEqual(table.run("k", lambda: 1), 1)

    def test_closing_a_table_keeps_the_locks_of_sqlite3(self):
        self.table()
        with self.connect() as connection:
            connection.execute("BEGIN IMMEDIATE")
            onceflight.Table(self.url).close()
            with python("-c", WRITER, self.path) as writer:
                _, err = writer.communicate(timeout=PATIENCE)
            self.assertIn("database is locked", err)

    def test_a_lock_of_the_table_keeps_sqlite3_out(self):
        """Changing the journal mode requires an exclusive lock."""
        table = self.table()
        table.run("k", lambda: 1)
        with self.connect(timeout=0) as connection:
            for _ in range(2):
                with self.assertRaisesRegex(sqlite3.OperationalError, "locked"):
                    connection.execute("PRAGMA journal_mode = DELETE").fetchone()
                with self.connect() as other:  # Closing must drop only the locks of Python's copy.
                    other.execute("SELECT * FROM onceflight_records").fetchall()

    def descriptors(self):
        names = (f"/proc/self/fd/{number}" for number in os.listdir("/proc/self/fd"))
        return sum(os.path.lexists(name) and os.readlink(name).startswith(self.path) for name in names)

    @unittest.skipUnless(sys.platform == "linux", "needs /proc")
    def test_descriptors_are_kept_for_the_other_copy_and_used_again(self):
        with self.connect() as connection:
            connection.execute("PRAGMA journal_mode = WAL").fetchone()
            connection.execute("BEGIN").execute("SELECT * FROM sqlite_schema").fetchall()
            counts = set()
            for number in range(5):
                table = onceflight.Table(self.url)
                table.run(f"k{number}", lambda: 1)
                table.close()
                counts.add(self.descriptors())
            self.assertEqual(len(counts), 1, counts)
        with onceflight.Table(self.url) as table:
            table.run("k", lambda: 1)
        self.assertEqual(self.descriptors(), 0)

    @unittest.skipUnless(sys.platform == "linux", "needs /proc")
    def test_kept_descriptors_that_the_program_has_closed_are_forgotten(self):
        self.table().run("k", lambda: 1)
        log = Path(f"{self.path}.log")
        for own_file in (str(log), self.path):
            for action in ("fork", "use_table", "close_other_table"):
                with self.subTest(own_file=own_file, action=action):
                    with python("-c", DAEMON, self.url, own_file, action) as daemon:
                        out, err = daemon.communicate(timeout=PATIENCE)
                    self.assertEqual((out, log.read_bytes()), ("closed: 0 offset: 0\n", b""), err)

    def test_a_child_keeps_no_lock_of_a_killed_parent(self):
        with python("-c", PARENT, self.url, stdin=-1) as parent:
            self.assertEqual(parent.stdout.readline(), "forked\n")
            parent.send_signal(signal.SIGKILL)
            parent.wait(PATIENCE)
            locks = Path("/proc/locks")
            if locks.exists():
                # The parent's mapping holds a lock, and briefly outlives it if a process monitor is reading
                # its memory. An inherited lock would remain, because the child runs until its input ends.
                inodes = [f":{os.stat(file).st_ino} " for file in (self.path, f"{self.path}-shm")]
                until(lambda: all(inode not in locks.read_text() for inode in inodes), "the release of the locks")
            with self.connect(timeout=0) as connection:
                self.assertEqual(connection.execute("PRAGMA journal_mode = DELETE").fetchone(), ("delete",))
            parent.stdin.close()


if __name__ == "__main__":
    unittest.main()
