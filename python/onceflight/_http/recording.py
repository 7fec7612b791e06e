"""An answer that is sent as it comes, and kept when it ends.

An answer with a length is whole before its client has any of it. One without, such as a stream of events, goes to its
client piece by piece; only its end waits for the record. If the client leaves, the answer is finished, since the client
will come back for it. A list or a non-streaming Django response that a WSGI application returns counts as having a
length. An answer that is too long to keep goes out piece by piece in any case.
"""

from __future__ import annotations

import io
import time
from typing import Callable, Iterator, Optional, Protocol

from .rules import BROKE_OFF, Answer


class StreamKeeper(Protocol):
    """What settles the key of a request. Its calls may wait for the store."""

    most: int
    """Bytes of an answer that can be kept."""
    finish_within: float
    """Seconds that a stream may go on after its client has left."""

    def settle(self, answer: Answer, *, is_whole: bool = True, signs: int = 0) -> Answer:
        """Returns what the client gets, if it has nothing yet."""

    def fail(self, error: BaseException) -> None:
        """The application has raised this."""


class Keeper(StreamKeeper, Protocol):
    def begin(self, head: Answer) -> Answer:
        """The body is to be sent as it comes. Returns the head that the client gets."""


def has_no_length(method: str, head: Answer) -> bool:
    """Whether an answer has a body, and doesn't say how long it is."""
    return method != "HEAD" and head.is_unframed


class Recording:
    """The body of an answer, as long as it can be kept."""

    def __init__(self, head: Answer, most: int) -> None:
        self.head, self._max_len, self._body = head, most, io.BytesIO()

    def add(self, chunk: bytes) -> bool:
        """False: with this piece it would be too large."""
        if self._body.tell() + len(chunk) > self._max_len:
            return False
        self._body.write(chunk)
        return True

    def take(self) -> Answer:
        body, self._body = self._body.getvalue(), io.BytesIO()
        return self.head._replace(body=body)


class Stream:
    """The pieces of an answer whose head is sent. ``close`` reads what its client hasn't.

    ``recording`` None: the key is settled already."""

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
        until = time.monotonic() + self._keeper.finish_within
        try:
            while self.is_recorded and time.monotonic() < until:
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
