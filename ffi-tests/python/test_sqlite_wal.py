"""Tests the WAL checkpoints of onceflight/_once/sqlite_wal.py, which apply when Python links an old SQLite."""

import contextlib
import os
import sqlite3
import unittest
from unittest import mock

from onceflight._once import sqlite_wal

from stores import Sqlite
from support import onceflight, until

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


if __name__ == "__main__":
    unittest.main()
