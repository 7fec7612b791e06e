"""Interleaves two requests in a fixed order.

The second request starts when the first reaches a chosen step. From then on, the first pauses at each step until the
second has ended or waits for it.
"""

import threading
import uuid
from contextlib import contextmanager

from django.db import connection

from capi import PATIENCE, until


class Deadlock(Exception):
    """The mutex's holder waits for a row lock. A real site would fail one of the requests with a timeout."""


class Race:
    def __init__(self, database, executor, post, start_step):
        """``post(race)`` sends a request. The first runs on this thread, and the second on the executor's only one."""
        self.name = uuid.uuid4().hex
        self._database = database
        self._database_lock = threading.Lock()  # Both requests ask the server through one connection.
        self._executor = executor
        self._post = post
        self._start_step = start_step
        self._first_thread = threading.current_thread()
        self._first_connection = self._watch_connection()
        self._second_connection = executor.submit(self._watch_connection).result(PATIENCE)
        self._second = None
        self._mutex = threading.Lock()
        self._first_has_mutex = False
        self._second_needs_mutex = False
        self._second_needs_lock = False

    def run(self):
        """Returns both responses."""
        first = self._post(self)
        self._start_second()  # The first request may have failed before its step.
        return first, self._second.result(PATIENCE)

    def step(self, name):
        if not self._is_first():
            return
        if name == self._start_step:
            self._start_second()
        if self._second is not None:
            until(lambda: self._second.done() or self._second_waits(), "the end or the wait of the second request")

    @contextmanager
    def mutex(self):
        """Holds a lock that is independent of the transaction, like one in Redis or a session's advisory lock."""
        if self._is_first():
            until(lambda: self._try_mutex(self._first_connection, self._second_connection), "a free mutex")
            self._first_has_mutex = True
        else:
            self._second_needs_mutex = True
            until(lambda: self._try_mutex(self._second_connection, self._first_connection), "a free mutex")
        try:
            yield
        finally:
            self._first_has_mutex = False
            self._mutex.release()
        self.step("released")

    def note_claim(self, execute, sql, *arguments):
        """An execute wrapper for a view with ``lock=``. A request waits for that lock by polling its record."""
        result = execute(sql, *arguments)
        if not self._is_first() and "onceflight_records" in sql:
            self._second_needs_lock = True
        return result

    def _is_first(self):
        return threading.current_thread() is self._first_thread

    def _watch_connection(self):
        connection.ensure_connection()
        return self._database.watch(connection.connection)

    def _start_second(self):
        if self._second is None:
            self._second = self._executor.submit(self._post, self)

    def _second_waits(self):
        if self._second_needs_lock or (self._second_needs_mutex and self._first_has_mutex):
            return True
        return self._waits_for(self._second_connection, self._first_connection)

    def _waits_for(self, waiter, holder):
        with self._database_lock:
            return self._database.waits_for(waiter, holder)

    def _try_mutex(self, own_connection, other_connection):
        if self._mutex.acquire(blocking=False):
            return True
        if self._waits_for(other_connection, own_connection):
            raise Deadlock
        return False
