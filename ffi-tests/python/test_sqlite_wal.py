"""Tests the WAL checkpoints of onceflight/_once/sqlite_wal.py, which apply when Python links an old SQLite."""

import contextlib
import os
import sqlite3
import subprocess
import sys
import unittest
from unittest import mock

import sqlite_worker

from onceflight._once import sqlite_wal

from stores import Sqlite
from support import PATIENCE, ROOT, onceflight, python, until

MEGABYTE = 1 << 20


class Checkpoints(Sqlite, unittest.TestCase):
    def setUp(self):
        super().setUp()
        self.connection = sqlite3.connect(self.path, isolation_level=None)
        self.addCleanup(self.connection.close)
        self.connection.execute("PRAGMA journal_mode = WAL")
        self.connection.execute("CREATE TABLE payments (receipt)")
        self.connection.execute("PRAGMA wal_checkpoint")

    def write_ten_megabytes(self):
        for _ in range(10):
            self.connection.execute("INSERT INTO payments VALUES (zeroblob(?))", [MEGABYTE])

    def size(self):
        return os.stat(self.path).st_size

    def test_an_active_table_checkpoints_the_wal(self):
        table = self.table()
        table.run("k", lambda: 1)
        before = self.size()
        self.connection.execute(onceflight.sql("sqlite:", "connection"))
        self.assertEqual(self.connection.execute("PRAGMA wal_autocheckpoint").fetchone(), (0,))
        # The table may checkpoint at any time, so the size is read while the transaction prevents that.
        with self.connection:
            self.connection.execute("BEGIN IMMEDIATE")
            self.write_ten_megabytes()
            self.assertLess(self.size(), before + MEGABYTE)
        until(lambda: self.size() > 10 * MEGABYTE, "the checkpoint")

    def test_a_view_checkpoints_the_wal_without_a_table(self):
        checkpointer = sqlite_wal.Checkpointer()
        with mock.patch.object(sqlite_wal, "HAS_WAL_RESET_BUG", True):
            checkpointer.disable_autocheckpoint(self.connection.cursor())
        self.write_ten_megabytes()
        self.assertLess(self.size(), MEGABYTE)
        checkpointer.checkpoint_if_large()
        until(lambda: self.size() > 10 * MEGABYTE, "the checkpoint")

    def test_a_checkpoint_is_skipped_during_a_write(self):
        self.connection.execute("PRAGMA wal_autocheckpoint = 0")
        self.write_ten_megabytes()
        with contextlib.closing(sqlite3.connect(self.path, isolation_level=None)) as writer:
            writer.execute("BEGIN IMMEDIATE")
            sqlite_wal.checkpoint(self.path)
            self.assertLess(self.size(), MEGABYTE)
        sqlite_wal.checkpoint(self.path)
        self.assertGreater(self.size(), 10 * MEGABYTE)

    def test_an_inline_checkpoint_is_due_from_its_limit_and_once_in_an_interval(self):
        checkpointer = sqlite_wal.Checkpointer()
        with mock.patch.object(sqlite_wal, "HAS_WAL_RESET_BUG", True):
            checkpointer.disable_autocheckpoint(self.connection.cursor())
        checkpointer.note_statement("DELETE FROM payments")

        def is_due(seconds):
            with mock.patch.object(sqlite_wal.time, "monotonic", lambda: seconds):
                return checkpointer.claim_inline_checkpoint()

        self.write_ten_megabytes()
        self.assertFalse(is_due(1))
        self.write_ten_megabytes()
        self.assertEqual([is_due(seconds) for seconds in (1.9, 2, 2.9, 3)], [False, True, False, True])

    def test_an_inline_checkpoint_is_due_only_once_after_a_write(self):
        writes = (
            "BEGIN IMMEDIATE",
            "replace into payments VALUES (1)",
            "/* job 7 */ UPDATE payments SET receipt = 1",
            "WITH old AS (SELECT 1) DELETE FROM payments WHERE receipt IN old",
        )
        checkpointer = sqlite_wal.Checkpointer()
        with mock.patch.multiple(sqlite_wal, HAS_WAL_RESET_BUG=True, INLINE_CHECK_INTERVAL=0, INLINE_MAX_WAL_LEN=0):
            checkpointer.disable_autocheckpoint(self.connection.cursor())
            for write in writes:
                self.assertFalse(checkpointer.claim_inline_checkpoint())
                checkpointer.note_statement(write)
                self.assertTrue(checkpointer.claim_inline_checkpoint(), write)
                checkpointer.checkpoint_inline()


class Workers(Sqlite, unittest.TestCase):
    """Runs sqlite_worker.py, which serves no requests, in the frameworks."""

    def setUp(self):
        super().setUp()
        # This connection stays open, because SQLite removes the WAL when the last one closes.
        self.connection = sqlite3.connect(self.path, isolation_level=None)
        self.addCleanup(self.connection.close)
        self.connection.execute("PRAGMA journal_mode = WAL")
        self.connection.execute("CREATE TABLE progress AS SELECT 0 AS jobs, x'' AS state")

    def work(self, framework, *styles, interval=0):
        """Runs one process for each style at the same time, and returns the number of checkpoints of each."""
        program = str(ROOT / "ffi-tests/python/sqlite_worker.py")
        workers = [
            python(program, self.path, framework, style, str(interval), program=sys.executable, stdin=subprocess.PIPE)
            for style in styles
        ]
        for worker in workers:
            self.addCleanup(worker.kill)
            worker.stdout.readline()
        for worker in workers:
            print(file=worker.stdin, flush=True)
        outputs = [worker.communicate(timeout=PATIENCE) for worker in workers]
        self.assertEqual([errors for _, errors in outputs], [""] * len(workers))
        self.assertEqual([worker.returncode for worker in workers], [0] * len(workers))
        return [int(checkpoints) for checkpoints, _ in outputs]

    def assert_wal_is_bounded(self, framework, style):
        self.work(framework, style)
        self.assertLess(os.stat(f"{self.path}-wal").st_size, 2 * sqlite_worker.MAX_WAL_LEN)

    def assert_no_job_fails(self, framework):
        checkpoints = self.work(framework, "autocommit", "immediate", "immediate")
        self.assertGreater(sum(checkpoints), 0)
        self.assertEqual(self.connection.execute("SELECT jobs FROM progress").fetchone(), (3 * sqlite_worker.JOBS,))

    def assert_reader_leaves_checkpoints_to_the_writer(self, framework):
        """The writer's transactions read first, so they would fail immediately if the reader took the write lock."""
        self.connection.execute("PRAGMA wal_autocheckpoint = 0")
        self.connection.execute("UPDATE progress SET state = zeroblob(?)", [sqlite_worker.MAX_WAL_LEN])
        of_writer, of_reader = self.work(framework, "deferred", "reader")
        self.assertGreater(of_writer, 0)
        self.assertEqual(of_reader, 0)

    def test_django_bounds_the_wal(self):
        for style in ("autocommit", "deferred"):
            self.assert_wal_is_bounded("django", style)

    def test_sqlalchemy_bounds_the_wal(self):
        for style in ("autocommit", "deferred"):
            self.assert_wal_is_bounded("sqlalchemy", style)

    def test_aiosqlite_bounds_the_wal(self):
        self.assert_wal_is_bounded("aiosqlite", "autocommit")

    @unittest.skipIf(sys.version_info < (3, 12), "sqlite3 has no option autocommit")
    def test_driver_that_is_always_in_a_transaction_bounds_the_wal(self):
        self.assert_wal_is_bounded("sqlalchemy without autocommit", "implicit")

    def test_the_interval_outlasts_a_connection(self):
        self.connection.execute("PRAGMA wal_autocheckpoint = 0")
        self.connection.execute("UPDATE progress SET state = zeroblob(?)", [sqlite_worker.MAX_WAL_LEN])
        for framework in "django", "sqlalchemy without pool":
            self.assertEqual(self.work(framework, "autocommit", interval="inf"), [1], framework)

    def test_no_job_of_concurrent_django_workers_fails(self):
        self.assert_no_job_fails("django")

    def test_no_job_of_concurrent_sqlalchemy_workers_fails(self):
        self.assert_no_job_fails("sqlalchemy")

    def test_django_reader_leaves_checkpoints_to_the_writer(self):
        self.assert_reader_leaves_checkpoints_to_the_writer("django")

    def test_sqlalchemy_reader_leaves_checkpoints_to_the_writer(self):
        self.assert_reader_leaves_checkpoints_to_the_writer("sqlalchemy")


if __name__ == "__main__":
    unittest.main()
