"""Records a response while it is being sent, and stores it when it ends.

A response with a length is buffered completely before the client receives any of it. A response without a length, such
as an event stream, is forwarded chunk by chunk, and only its end is delayed until the response is stored. If the client
disconnects, the rest of the response is still read and stored, so that the client's retry gets it. If a WSGI
application returns a list or a non-streaming Django response, the length is treated as known. A response that is too
large to store is always forwarded chunk by chunk.
"""

from __future__ import annotations

import io
from typing import Callable, Iterator, Optional, Protocol

from .._common.clock import monotonic
from .rules import BROKE_OFF, Answer

OnChunk = Optional[Callable[[], object]]
"""Is called for each chunk of a response body that is being recorded."""


class StreamKeeper(Protocol):
    """Settles the key of a request. Its methods may block on the store."""

    max_len: int
    """The maximum size in bytes of a stored response."""
    finish_within: float
    """The number of seconds that a stream may continue after its client has disconnected."""

    def settle(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> Answer:
        """Settles the key, and returns the response for a client that hasn't received anything yet."""

    def fail(self, error: BaseException) -> None:
        """Settles the key after the application has raised an exception."""


class Keeper(StreamKeeper, Protocol):
    def begin(self, head: Answer) -> Answer:
        """Announces a streamed body, and returns the status and headers to send."""


def has_no_length(method: str, head: Answer) -> bool:
    """Returns whether a response has a body of unknown length."""
    return method != "HEAD" and head.is_unframed


class Recording:
    """Buffers a response body up to the size limit."""

    def __init__(self, head: Answer, max_len: int, on_chunk: OnChunk = None) -> None:
        self.head, self._max_len, self._body = head, max_len, io.BytesIO()
        self._on_chunk = on_chunk

    def add(self, chunk: bytes) -> bool:
        """Appends a chunk, or returns False if it would exceed the limit."""
        if chunk and self._on_chunk is not None:
            self._on_chunk()
        if self._body.tell() + len(chunk) > self._max_len:
            return False
        self._body.write(chunk)
        return True

    @property
    def has_declared_length(self) -> bool:
        """Whether the body has reached the length in ``Content-Length``."""
        lengths = [value.strip() for name, value in self.head.headers if name.lower() == "content-length"]
        return lengths == [str(self._body.tell())]

    def take(self) -> Answer:
        body, self._body = self._body.getvalue(), io.BytesIO()
        return self.head._replace(body=body)


class Stream:
    """The chunks of a response whose headers have been sent. ``close`` records the chunks that the client hasn't read.

    ``recording`` is None if the key is already settled.
    """

    def __init__(
        self, chunks: Iterator[bytes], close: Callable[[], object], keeper: StreamKeeper, recording: Optional[Recording]
    ) -> None:
        self._chunks, self._close, self._keeper, self._recording = chunks, close, keeper, recording

    @property
    def is_recorded(self) -> bool:
        return self._recording is not None

    def __iter__(self) -> Stream:
        return self

    def __next__(self) -> bytes:
        try:
            chunk = next(self._chunks)
        except StopIteration:
            self.end()
            raise
        except BaseException as error:
            self.fail(error)
            raise
        self.add(chunk)
        return chunk

    def close(self) -> None:
        deadline = monotonic() + self._keeper.finish_within
        try:
            while self.is_recorded and monotonic() < deadline:
                next(self, None)
            self.end(is_whole=False, signs=BROKE_OFF)
        finally:
            self._close()

    def add(self, chunk: bytes) -> None:
        if self._recording is not None and not self._recording.add(chunk):
            self.end(is_whole=False)

    def end(self, *, is_whole: bool = True, signs: int = 0) -> None:
        recording, self._recording = self._recording, None
        if recording is not None:
            self._keeper.settle(recording.take(), is_whole=is_whole, signs=signs)

    def fail(self, error: BaseException) -> None:
        recording, self._recording = self._recording, None
        if recording is not None:
            self._keeper.fail(error)
