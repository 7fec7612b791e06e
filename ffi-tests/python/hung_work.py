"""Work that hangs, callers that give up early, and the log of long waits, for the tests of hangs."""

import asyncio
import itertools
import logging
import math
import threading
from contextlib import suppress
from unittest import mock

from onceflight import Stale, Timeout
from onceflight._table import followed, waits

from support import PATIENCE, Thread, until

LOG_AFTER = 0.2
BRIEF = 0.02
"""The timeout of an impatient caller."""
LIMIT = 0.1
"""A lease that ends during a test."""


class Work:
    """A function whose first call hangs until the test ends."""

    def __init__(self, case):
        self.calls = 0
        self.has_started = threading.Event()
        self.release = threading.Event()
        case.addCleanup(self.release.set)

    def __call__(self, *_):
        self.calls += 1
        if self.calls == 1:
            self.has_started.set()
            self.release.wait(PATIENCE)
        return "done"

    async def in_task(self, *_):
        self.calls += 1
        if self.calls == 1:
            self.has_started.set()
            await asyncio.Event().wait()
        return "done"


class Hangs:
    """A mixin for a TestCase that collects the log."""

    def run(self, result=None):
        self.watch_log()  # This is not in `setUp`, which `on_every_store` replaces.
        return super().run(result)

    def watch_log(self):
        self.messages = []
        handler = logging.Handler()
        handler.emit = lambda record: self.messages.append(record.getMessage())
        logging.getLogger("onceflight").addHandler(handler)
        self.addCleanup(logging.getLogger("onceflight").removeHandler, handler)

    def patch(self, module, **values):
        patch = mock.patch.multiple(module, **values)
        patch.start()
        self.addCleanup(patch.stop)

    @property
    def logged(self):
        return [message for message in self.messages if " waited " in message]

    def hang(self, work, call):
        """Starts the execution that hangs. Its caller may fail at the end, because its lease has ended."""
        thread = Thread(call)
        self.addCleanup(thread.join, PATIENCE)
        self.addCleanup(work.release.set)
        self.assertTrue(work.has_started.wait(PATIENCE))

    def crowd(self, call, is_done, errors=(Timeout,)):
        """Repeats a call on two threads until ``is_done``, and returns the results of the calls that didn't fail."""
        results = []

        def repeat():
            with suppress(*errors):
                results.append(call())
            return is_done(results)

        for thread in [Thread(until, repeat) for _ in range(2)]:
            thread.result()
        return results

    def assert_logged_once(self, call, ending, errors=(Timeout,)):
        """Calls until the key is logged, and then for longer than the threshold. No call may succeed.

        The threshold is low only during these calls, because the leader's own claim can exceed it on a slow store.
        """
        self.messages.clear()
        later_calls = itertools.count()
        with mock.patch.object(waits, "LOG_AFTER", LOG_AFTER):
            results = self.crowd(call, lambda _: self.logged and next(later_calls) > 2.5 * LOG_AFTER / BRIEF, errors)
        self.assertEqual(results, [])
        self.assertEqual(len(self.logged), 1, self.logged)
        self.assertRegex(self.logged[0], f"{ending}$")

    def assert_recovers(self, call, result="done"):
        """On a slow machine, the lease of a healthy execution may end too."""
        self.assertEqual(self.crowd(call, bool, (Timeout, Stale))[0], result)


def cancelled_early(coroutine_function):
    """Returns a blocking function that awaits the coroutine inside ``wait_for``, and raises ``Timeout``."""

    def call():
        try:
            return asyncio.run(asyncio.wait_for(coroutine_function(), BRIEF))
        except asyncio.TimeoutError:
            raise Timeout() from None

    return call


class Clock:
    """Replaces the clock of the log, so that a slow machine cannot make a healthy program look stuck."""

    def __init__(self, case):
        # With a fraction, adding 30 seconds could advance the clock by slightly less.
        self.now = math.ceil(waits.monotonic())
        case.patch(waits, monotonic=lambda: self.now, LOG_AFTER=30)
        case.patch(followed, monotonic=lambda: self.now)
