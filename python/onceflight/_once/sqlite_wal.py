"""The write-ahead log of an application's own SQLite file, where Python has an old SQLite.

Before version 3.51.3, SQLite can damage a file when it copies the log back just as another connection writes: see
https://sqlite.org/wal.html#the_wal_reset_bug. It copies the log after commits, by itself. Here it doesn't, and a thread
does it now and then, while nobody can write.
"""

from __future__ import annotations

import os
import sqlite3
import time
from contextlib import closing
from threading import Thread
from typing import Any

from ..statements import sql

IS_OLD = sqlite3.sqlite_version_info < (3, 51, 3)
CHECK_INTERVAL = 5.0  # seconds
MAX_WAL_LEN = 4 << 20  # bytes


class Checkpointer:
    """That of one file."""

    def __init__(self) -> None:
        self._file = ""
        self._next = 0.0

    def disable_autocheckpoint(self, cursor: Any) -> None:
        """From now on, the cursor's connection doesn't copy it."""
        if IS_OLD:
            cursor.execute(sql("sqlite:", "connection"))
            cursor.execute("PRAGMA database_list")
            self._file = cursor.fetchone()[2]

    def checkpoint_if_large(self) -> None:
        """To be called after whatever may have written."""
        if self._file and time.monotonic() >= self._next:
            self._next = time.monotonic() + CHECK_INTERVAL
            try:
                is_long = os.stat(f"{self._file}-wal").st_size >= MAX_WAL_LEN
            except OSError:  # there is none
                return
            if is_long:
                Thread(target=checkpoint, args=(self._file,), name="onceflight-log").start()


def checkpoint(file: str) -> None:
    """Copies the log back into the file. If somebody writes, it is left for the next time."""
    with closing(_connect(file)) as writer, closing(_connect(file)) as copier:
        try:
            writer.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            return
        copier.execute("PRAGMA wal_checkpoint(PASSIVE)")
        writer.execute("ROLLBACK")


def _connect(file: str) -> sqlite3.Connection:
    return sqlite3.connect(file, timeout=1, isolation_level=None)
