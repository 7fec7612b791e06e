"""Checkpoints the write-ahead log (WAL) of an application's SQLite file if Python links an old SQLite.

Before version 3.51.3, SQLite can corrupt a file if a checkpoint races with a write on another connection: see
https://sqlite.org/wal.html#the_wal_reset_bug. This module therefore disables automatic checkpoints, and occasionally
runs one on a thread that holds the write lock.
"""

from __future__ import annotations

import os
import sqlite3
import time
from contextlib import closing
from threading import Thread
from typing import Any

from ..statements import sql

HAS_WAL_RESET_BUG = sqlite3.sqlite_version_info < (3, 51, 3)
CHECK_INTERVAL = 5.0  # seconds
MAX_WAL_LEN = 4 << 20  # bytes


class Checkpointer:
    """Manages the checkpoints of one database file."""

    def __init__(self) -> None:
        self._file = ""
        self._next_check = 0.0

    def disable_autocheckpoint(self, cursor: Any) -> None:
        """Disables automatic checkpoints on the cursor's connection."""
        if HAS_WAL_RESET_BUG:
            cursor.execute(sql("sqlite:", "connection"))
            cursor.execute("PRAGMA database_list")
            self._file = cursor.fetchone()[2]

    def checkpoint_if_large(self) -> None:
        """Starts a checkpoint if the WAL is large. Call it after anything that may have written."""
        if self._file and time.monotonic() >= self._next_check:
            self._next_check = time.monotonic() + CHECK_INTERVAL
            try:
                is_large = os.stat(f"{self._file}-wal").st_size >= MAX_WAL_LEN
            except OSError:  # There is no WAL file.
                return
            if is_large:
                Thread(target=checkpoint, args=(self._file,), name="onceflight-log").start()


def checkpoint(file: str) -> None:
    """Runs a checkpoint while holding the write lock, or skips it if another connection is writing."""
    with closing(_connect(file)) as writer, closing(_connect(file)) as checkpointer:
        try:
            writer.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            return
        checkpointer.execute("PRAGMA wal_checkpoint(PASSIVE)")
        writer.execute("ROLLBACK")


def _connect(file: str) -> sqlite3.Connection:
    return sqlite3.connect(file, timeout=1, isolation_level=None)
