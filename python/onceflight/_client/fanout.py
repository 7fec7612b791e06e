"""Fan-out of event streams and JSON lines: all callers with the same request read one response from its beginning.

Each caller joins a ``Stream`` before it begins the key, so it cannot miss a stream that starts in between. If the
response is a stream, the leader starts the ``Stream`` and settles with ``STREAMED``. A thread or task then reads the
connection, and each reader has its own read timeout. With an ``Idempotency-Key``, the response is read to its end even
without readers.
"""

from __future__ import annotations

from contextlib import suppress
from contextvars import copy_context
from threading import RLock, Thread
from typing import Any, AsyncIterator, Callable, Iterator, List, Optional

from .._client_call import Call
from .._common.loops import call_soon, run_blocking, spawn
from .._common.streams import END, TIMED_OUT, Reader, Stream
from ..errors import OnceflightError
from .detached import set_sending
from .responses import AsyncLive, Live
from .shared import SharedRequest

Keep = Callable[[List[bytes]], None]


class Source:
    """Reads a response into a stream, and passes the complete body to ``keep``."""

    def __init__(self, stream: Stream, live: Live, shared: SharedRequest, keep: Keep) -> None:
        self.head = live.head
        self._stream, self._live, self._shared, self._keep = stream, live, shared, keep
        self._body: List[bytes] = []
        # It guards reading, and is reentrant because the garbage collector may close a response anywhere.
        self._lock = RLock()
        self._is_over = False
        self._spawn_token = [True]  # The caller that pops this token starts the thread.

    def start(self) -> None:
        """Starts the stream. A mock may depend on its caller's thread, so that caller reads until another one joins."""
        call = self._shared.call
        if call.is_async:
            self._spawn_token.clear()
        self._stream.start(self, finishes=call.has_idempotency_key())
        self._shared.streamed(self._stream)
        if call.is_async:
            spawn(self._run_async)
        elif call.is_direct:
            self.spawn()

    def spawn(self) -> None:
        """Starts the thread that reads for all callers."""
        with suppress(IndexError):
            self._spawn_token.pop()
            try:
                Thread(target=copy_context().run, args=[self._run], name="onceflight-stream", daemon=True).start()
            except RuntimeError:  # No thread can be started, so the readers keep taking turns.
                self._spawn_token.append(True)

    def read_for(self, reader: Reader) -> None:
        while self._spawn_token and reader.would_wait:
            self._step()

    def leave(self, reader: Reader) -> None:
        reader.close()
        if self._spawn_token and not self._is_over:
            if self._stream.is_wanted:
                self.spawn()
            else:
                self._step()

    def _run(self) -> None:
        set_sending(self._shared)
        while not self._is_over:
            self._stream.wait_for_demand()
            self._step()

    def _step(self) -> None:
        """Reads one chunk, or ends the stream."""
        with self._lock:
            if self._is_over:
                return
            should_continue = False
            try:
                try:
                    if self._stream.is_wanted:
                        self._add(next(self._live.chunks))
                        should_continue = True
                        return
                finally:
                    if not should_continue:
                        self._is_over = True
                        self._live.close()
                self._stream.end()
            except StopIteration:
                self._finish()
            except Exception as error:
                self._stream.end(error)
            except BaseException:
                self._stream.end(self._shared.call.error_of("ReadError", "the reader of this stream was interrupted"))
                raise

    async def _run_async(self) -> None:
        from anyio import CancelScope  # httpx depends on anyio.

        set_sending(self._shared)
        scope, soon = CancelScope(), call_soon()
        self._stream.on_unwanted = lambda: soon(scope.cancel)
        try:
            try:
                with scope:
                    while await self._stream.wait_for_demand_async():
                        self._add(await self._live.chunks.__anext__())
            finally:
                with CancelScope(shield=True):
                    await self._live.close()
            self._stream.end()
        except StopAsyncIteration:
            self._finish()
        except Exception as error:
            self._stream.end(error)
        except BaseException:
            self._stream.end(self._shared.call.error_of("ReadError", "the task that read this stream was cancelled"))
            raise

    def _add(self, chunk: bytes) -> None:
        if chunk:
            self._stream.add(chunk, len(chunk))
        if self._stream.is_too_long:
            self._body.clear()
        else:
            self._body.append(chunk)

    def _finish(self) -> None:
        """Caches the response before ending the stream, so that a duplicate request finds one or the other."""
        try:
            if not self._stream.is_too_long:
                with suppress(OnceflightError):  # Another request may have taken the key.
                    self._keep(self._body)
        finally:
            self._stream.end()


def subscribe(reader: Reader, call: Call, response: Any) -> Live:
    """Returns one caller's view of the stream. Only the sender has the HTTP library's ``response``."""
    source: Source = reader.stream.producer
    head = source.head
    if response is None:
        source.spawn()
    limits = [seconds for seconds in (call.read_timeout, call.options.within) if seconds is not None]
    timeout: Optional[float] = min(limits, default=None)

    def failure(error: Optional[Exception]) -> Exception:
        source.leave(reader)
        if error is None:
            error = call.error_of("ReadTimeout", "no data arrived on the stream within the read timeout")
        elif response is None or isinstance(error, OnceflightError):
            error = call.error_of(type(error).__name__, f"the shared stream failed: {error}")
        call.explain(error, head.status)
        return error

    async def next_chunk() -> Any:
        try:
            if not call.is_async:
                source.read_for(reader)
            chunk = await reader.next_async(timeout) if call.is_async else reader.next(timeout)
        except Exception as error:
            raise failure(error)  # noqa: B904 - it may be the same error
        if chunk is TIMED_OUT:
            raise failure(None)
        return chunk

    def chunks() -> Iterator[bytes]:
        while (chunk := run_blocking(next_chunk())) is not END:
            yield chunk

    async def chunks_async() -> AsyncIterator[bytes]:
        while (chunk := await next_chunk()) is not END:
            yield chunk

    async def close_async() -> None:
        source.leave(reader)

    if call.is_async:
        live: Live = AsyncLive(head, response, chunks_async(), close_async)
    else:
        live = Live(head, response, chunks(), lambda: source.leave(reader))
    live.end()  # This marks it as touched, so that its caller gets these chunks.
    return live
