"""One stream, and several readers. A thread or a task of its own makes the items, so that any reader may leave.

| the stream | a new caller | its maker |
|-|-|-|
| is open | reads from the first item | goes on when the fastest reader wants more; in any case, if it ``finishes`` |
| is longer than ``most`` | gets a new stream | goes on when the fastest reader wants more |
| has ended, or has no reader and doesn't finish | gets a new stream | stops |

Readers that join with an ``owner`` make the items themselves instead, the oldest one first. Otherwise a slow reader
holds up nobody. Its items wait for it, until it is ``most`` bytes behind the fastest one.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from functools import partial
from threading import Condition, RLock
from time import monotonic
from types import TracebackType
from typing import Any, Callable, Dict, Hashable, Optional, Set, Tuple

from ..errors import TooLarge
from . import fork, loops

END: Any = object()
"""What a reader gets after the last item."""
SILENT: Any = object()
"""What it gets if its time is up."""
TURN: Any = object()
"""What it gets if it has to produce the next item itself."""

_open: Dict[Hashable, Stream] = {}
_lock = RLock()  # of all streams. Reentrant: the garbage collector may close a reader anywhere


def join(key: Hashable, most: int, owner: object = None) -> Reader:
    """Reads the stream that is open under this key, or a new one that nobody has started.

    ``owner`` is the reader's thread or task, if the readers produce the items themselves.
    """
    with _lock:
        if key in _open and _open[key].expires_at <= monotonic():
            forget(key)
        stream = _open.get(key) or Stream(key, most)
        reader = Reader(stream, owner)
        if stream.is_open:  # else a finalizer has just closed its last reader
            _open[key] = stream
            return reader
    return join(key, most, owner)


def forget(key: Hashable) -> None:
    """The readers of that stream go on, and new callers get a new one."""
    with _lock:
        if key in _open:
            _open[key].close()


def forget_all(owner: object) -> None:
    """Calls ``forget`` for each key that is a tuple starting with ``owner``."""
    with _lock:
        for key in list(_open):
            if isinstance(key, tuple) and key[0] is owner:
                forget(key)


class Stream:
    def __init__(self, key: Hashable, most: int) -> None:
        self.maker: Any = None
        """None: it isn't started."""
        self.is_open = True
        self.runs_ahead = False
        """Callers in other processes may wait for its end, so it doesn't wait for the readers here."""
        self.is_too_long = False
        self.lease: Optional[float] = None
        """The seconds for which its maker may work before another one takes over."""
        self.expires_at = float("inf")
        self.on_unwanted: Callable[[], object] = lambda: None
        """Interrupts a maker that waits for its source. Any thread may call it."""
        self._key, self._most, self._finishes = key, most, False
        self._items: Dict[int, Tuple[Any, int]] = {}  # with their sizes
        self._first = self._count = self._size = 0
        self._places: Dict[object, int] = {}  # of each reader: its next item
        self._owners: Dict[object, object] = {}  # of readers that produce the items themselves, oldest first
        self._driver: object = None  # the owner of the oldest one
        self._asking: Set[object] = set()  # the readers that wait for an item
        self.has_ended = False
        self._error: Optional[BaseException] = None
        self._trace: Optional[TracebackType] = None
        self._process = os.getpid()
        self._changed = Condition(_lock)
        self._waiting = 0  # threads in `_wait`; without any, an item needs no notification
        self._wakers: Set[Callable[[], object]] = set()

    def start(self, maker: object, finishes: bool) -> bool:
        """Returns whether this caller is the first, so that its maker has to run."""
        with _lock:
            if self.maker is not None:
                return False
            self.maker, self._finishes = maker, finishes
            return True

    @property
    def readers(self) -> int:
        return len(self._places)

    @property
    def is_wanted(self) -> bool:
        return bool(self._places) or self._finishes

    @property
    def is_abandoned(self) -> bool:
        """Whether its last reader has left. A forked child leaves its parent's streams alone."""
        return not self._places and self._process == os.getpid()

    def wait_for_demand(self) -> bool:
        """Returns whether to make another item."""
        self._wait(self._is_due, None)
        return self.is_wanted

    async def wait_for_demand_async(self) -> bool:
        await self._wait_async(self._is_due, None)
        return self.is_wanted

    def _is_due(self) -> bool:
        return bool(self._asking) or self._finishes or not self._places or self.runs_ahead and not self.is_too_long

    def wait_until_finished(self, timeout: float) -> None:
        """Unless it is one that ends with its last reader."""
        if self._process == os.getpid():
            self._wait(lambda: self.has_ended or not self._finishes, timeout)

    def add(self, item: Any, size: int) -> None:
        gone = []  # users' objects die outside the lock
        with _lock:
            self._items[self._count] = item, size
            self._count += 1
            self._size += size
            self._asking.clear()
            if self._size > self._most:
                self.is_too_long, self._finishes = True, False
                self.close()
            if self.is_too_long:
                places = list(self._places.copy().values()) or [self._count]
                while self._first < max(places):
                    oldest = self._items[self._first][1]
                    if self._first >= min(places) and self._size - oldest <= self._most:
                        break
                    gone.append(self._items.pop(self._first))
                    self._first += 1
                    self._size -= oldest
            self._notify()

    def end(self, error: Optional[BaseException] = None) -> None:
        with _lock:
            self.has_ended, self._error = True, error
            self._trace = None if error is None else error.__traceback__
            self.on_unwanted = lambda: None
            self.close()
            self._notify()

    def close(self) -> None:
        """Takes no more readers."""
        with _lock:
            self.is_open = False
            if _open.get(self._key) is self:
                _open.pop(self._key, None)

    def _notify(self) -> None:
        if self._waiting:
            self._changed.notify_all()
        if not self._wakers:
            return
        for wake in self._wakers.copy():
            with suppress(RuntimeError):  # that loop has ended
                wake()

    def _wait(self, is_there: Callable[[], bool], timeout: Optional[float]) -> None:
        with self._changed:
            self._waiting += 1
            try:
                self._changed.wait_for(is_there, None if timeout is None or timeout > 1e9 else timeout)
            finally:
                self._waiting -= 1

    async def _wait_async(self, is_there: Callable[[], bool], timeout: Optional[float]) -> None:
        if is_there():
            return
        trio, soon = loops.trio(), loops.call_soon()
        came = (trio or asyncio).Event()

        def wake() -> None:
            if is_there():
                soon(came.set)

        try:
            with _lock:
                self._wakers.add(wake)
                wake()
            if trio:
                with trio.move_on_after(float("inf") if timeout is None else timeout):
                    await came.wait()
            elif timeout is None:
                await came.wait()
            else:
                timer = asyncio.get_running_loop().call_later(timeout, came.set)
                try:
                    await came.wait()
                finally:
                    timer.cancel()
        finally:
            self._wakers.discard(wake)


class Reader:
    """One caller's place in a stream. One that is dropped is closed."""

    def __init__(self, stream: Stream, owner: object = None) -> None:
        self.stream, self._me, self._owner = stream, object(), owner
        with _lock:
            stream._places[self._me] = 0
            if owner is not None:
                stream._owners[self._me] = owner
                stream._driver = stream._driver or owner

    @property
    def position(self) -> int:
        """How many items it has read."""
        return self.stream._places.get(self._me, 0)

    def has_turn(self) -> bool:
        """Whether it has read all items, and may produce the next one."""
        stream = self.stream
        return stream._driver == self._owner and not stream.has_ended and stream._places[self._me] == stream._count

    def next(self, timeout: Optional[float]) -> Any:
        """Returns an item, ``END``, ``SILENT`` or ``TURN``. Raises the error that the stream has ended with."""
        self.stream._wait(self._ask(), timeout)
        return self.take()

    async def next_async(self, timeout: Optional[float]) -> Any:
        await self.stream._wait_async(self._ask(), timeout)
        return self.take()

    @property
    def would_wait(self) -> bool:
        return not _is_there(self.stream, self._me, self._owner)

    def _ask(self) -> Callable[[], bool]:
        stream = self.stream
        is_there = partial(_is_there, stream, self._me, self._owner)
        with _lock:
            if not is_there():
                stream._asking.add(self._me)
                stream._notify()
        return is_there

    def take(self) -> Any:
        stream = self.stream
        with _lock:
            place = stream._places.get(self._me)
            if place is None:
                return END
            if place < stream._first:
                raise TooLarge(
                    f"this reader is more than {stream._most} bytes behind another one: read faster, or alone"
                )
            if place < stream._count:
                stream._places[self._me] = place + 1
                return stream._items[place][0]
            if not stream.has_ended:
                return TURN if self._owner is not None and stream._driver == self._owner else SILENT
        if stream._error is not None:
            raise stream._error.with_traceback(stream._trace)  # each raise would lengthen it
        return END

    def close(self) -> None:
        stream = self.stream
        if self._me not in stream._places or stream._process != os.getpid():  # else it is a parent's
            return
        with _lock:
            stream._places.pop(self._me, None)
            stream._asking.discard(self._me)
            if stream._owners.pop(self._me, None) is not None:
                stream._driver = next(iter(stream._owners.values()), None)
            is_unwanted = not stream.is_wanted
            if is_unwanted:
                stream.close()
            stream._notify()
        if is_unwanted:
            with suppress(RuntimeError):  # its maker's loop has ended
                stream.on_unwanted()

    def __del__(self) -> None:
        self.close()


def _is_there(stream: Stream, reader: object, owner: object) -> bool:
    has_turn = owner is not None and stream._driver == owner
    return stream.has_ended or has_turn or stream._places.get(reader, -1) < stream._count


def _after_fork() -> None:
    global _lock
    _lock = RLock()  # another thread may have held it
    _open.clear()  # their makers are the parent's


fork.in_child(_after_fork)
