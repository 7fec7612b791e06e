"""Reads a response on a separate thread or task, so that followers do not depend on the first caller to read it.

The chunks are also buffered for the first caller, which can therefore close its response early, or read another
response first. If the response is too long to share, the thread or task stops, and the first caller reads the rest.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, AsyncIterator, Callable, Deque, Iterator, Optional

from .._common.green_threads import Condition
from .._common.loops import spawn
from .detached import leave_async, start_thread

if TYPE_CHECKING:
    from .shared import SharedRequest


class _ReadAhead:
    def __init__(self, shared: SharedRequest, chunks: Any, close: Callable[[], Any]) -> None:
        self._shared, self._chunks, self._close = shared, chunks, close
        self._buffer: Deque[bytes] = deque()
        self._error: Optional[BaseException] = None
        self._is_done = False
        self._is_closed = False
        self._timeout: Optional[BaseException] = None  # This is the first caller's own timeout.

    def _buffer_chunk(self, chunk: bytes) -> bool:
        """Buffers a chunk, and returns whether to continue reading."""
        self._shared.add(chunk)
        if self._shared.has_left:
            return self._shared.leave()
        self._buffer.append(chunk)
        return not self._shared.is_settled

    def _end(self, error: Optional[BaseException] = None) -> None:
        self._error = error
        self._shared.end(error, is_whole=error is None)


class ReadAhead(_ReadAhead):
    """Reads ahead on a thread."""

    def __init__(self, *response: Any) -> None:
        super().__init__(*response)
        self._changed = Condition()

    def start(self) -> None:
        self._shared.wake_caller = self._time_out
        start_thread("onceflight-body", self._run)

    def _time_out(self, error: BaseException) -> None:
        with self._changed:
            self._timeout = error
            self._changed.notify_all()

    def _run(self) -> None:
        try:
            for chunk in self._chunks:
                # The lock is not held, because this call may run the user's `on_event` callback.
                should_continue = self._buffer_chunk(chunk)
                with self._changed:
                    self._changed.notify_all()
                if not should_continue:
                    break
            else:
                self._end()
        except BaseException as error:
            self._end(error)
        with self._changed:
            self._is_done, is_closed = True, self._is_closed
            self._changed.notify_all()
        if is_closed:
            self._close()

    def __iter__(self) -> Iterator[bytes]:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._buffer or self._is_done or self._timeout)
                if not self._buffer:
                    break
                chunk = self._buffer.popleft()
            yield chunk
        if error := self._timeout or self._error:
            raise error
        yield from self._chunks

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            is_done = self._is_done
        if is_done:
            self._close()
        else:
            self._shared.leave()


class AsyncReadAhead(_ReadAhead):
    """Reads ahead in a task of the response's event loop."""

    def __init__(self, *response: Any) -> None:
        super().__init__(*response)
        from anyio import CancelScope  # httpx depends on anyio.

        self._notify: Callable[[], object] = lambda: None
        self._scope = CancelScope()

    def start(self) -> None:
        self._shared.wake_caller = self._time_out
        spawn(self._run)

    def _time_out(self, error: BaseException) -> None:
        self._timeout = error
        self._notify()
        leave_async(self._shared, self._scope)

    async def _run(self) -> None:
        try:
            with self._scope:
                async for chunk in self._chunks:
                    should_continue = self._buffer_chunk(chunk)
                    self._notify()
                    if not should_continue:
                        break
                else:
                    self._end()
        except BaseException as error:
            self._end(error)
            if not isinstance(error, Exception):
                raise
        finally:
            self._is_done = True
            self._notify()
            if self._is_closed:
                await self._close()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        from anyio import Event

        while self._buffer or not (self._is_done or self._timeout):
            if self._buffer:
                yield self._buffer.popleft()
            else:
                changed = Event()
                self._notify = changed.set
                await changed.wait()
        if error := self._timeout or self._error:
            raise error
        async for chunk in self._chunks:
            yield chunk

    async def close(self) -> None:
        self._is_closed = True
        if self._is_done:
            await self._close()
        else:
            leave_async(self._shared, self._scope)
