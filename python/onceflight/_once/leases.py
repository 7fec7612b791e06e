"""How others know that a view is still at work.

On a server, a chore renews the lease. On SQLite that would keep the view from writing. So there the leader locks a file
beside the database, and that lock ends with its process.
"""

from __future__ import annotations

import fcntl
import os
import time
import weakref
from contextlib import suppress
from threading import Lock
from typing import IO, List, Optional

from .database import Database
from .records import Records, SqlLead
from .scheduler import scheduler

LEASE = 6.0
"""Seconds after a leader's last sign of life from which on others take it for lost."""
SLOW_VIEW_WARNING = 100.0
"""Seconds of work after which the log tells that a key is still taken."""


class Lease:
    """Gives signs of life until its ``end``, or until nobody has the ``work`` any more."""

    _is_over = _is_stopped = False

    def __init__(self, work: object, note: str, database: Database, leads: List[SqlLead]) -> None:
        self._work, self._note, self._database, self._leads = weakref.ref(work), note, database, leads
        self._warn_at = time.monotonic() + SLOW_VIEW_WARNING
        self._renewals, self._lock = 0, Lock()  # how many are on their way
        self._files: List[IO[bytes]] = []
        if database.file:
            try:
                for lead in leads:
                    self._files.append(open(_path(database.file, lead.epoch), "wb"))
                    fcntl.flock(self._files[-1], fcntl.LOCK_EX)
            except OSError as error:
                database.log.warning("%s: others can't see that it is at work: %s", note, error)
        if database.file != "":
            scheduler.add(self._heartbeat, LEASE / 3)

    def _heartbeat(self) -> None:
        if self._work() is None or self._is_over:
            return
        scheduler.add(
            self._heartbeat, LEASE / 3
        )  # first: this one may hang on a connection that has died without a word
        if time.monotonic() > self._warn_at:
            self._warn_at = float("inf")
            self._database.log.warning(
                "%s has been at work for %d seconds, and still has its key", self._note, SLOW_VIEW_WARNING
            )
        with self._lock:
            if self._is_stopped or self._database.file is not None:
                return
            self._renewals += 1
        try:
            self._database.in_background(self._renew)
        except Exception as error:
            self._database.log.warning("%s can't renew its lease: %s", self._note, error)
        finally:
            with self._lock:
                self._renewals -= 1

    def _renew(self, records: Records) -> None:
        for lead in self._leads:
            records.renew(lead, LEASE)

    def stop_renewals(self) -> bool:
        """False: one is on its way, and they go on. It may need the caller's event loop, so this doesn't wait."""
        with self._lock:
            self._is_stopped = not self._renewals
            return self._is_stopped

    def resume_renewals(self) -> None:
        self._is_stopped = False

    def end(self) -> None:
        self._is_over = True
        scheduler.drop(self._heartbeat)
        for file in self._files:
            with suppress(OSError):  # also if a child of a fork has the lock, too
                os.unlink(file.name)
            file.close()


def is_locked(database: Optional[str], epoch: int) -> bool:
    """Whether a leader has its lock beside this file of SQLite's. Removes what a dead leader has left."""
    try:
        if database:
            with open(_path(database, epoch), "rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                os.unlink(file.name)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _path(database: str, epoch: int) -> str:
    return f"{database}-onceflight-{epoch}"
