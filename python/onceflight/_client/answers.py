"""Responses on their way: the caller who has sent the request reads it, and others get a copy."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from threading import RLock
from typing import Any, AsyncIterator, Callable, Iterator, List, NamedTuple, Optional
from weakref import ref

from .._client_call import Call
from .._table.streams import Stream
from ..errors import OnceflightError
from ..outcome import Lead
from . import policy
from .ahead import Ahead, AsyncAhead, call_soon

SHORT = 1 << 16  # bytes that come at once: nobody misses them as a stream
FAILED = -1  # the status of what is no response: an error's name and text, and what is known
STREAMED = -2  # likewise: the response is a stream, which its callers have joined


class Reply(NamedTuple):
    """A response that can be shared. Its body is as it was sent, so it may be compressed."""

    status: int
    reason: str
    version: int  # 11 for HTTP/1.1
    headers: policy.Headers
    body: bytes = b""
    turn: int = 0  # which writes had come before it: see Changes

    def pack(self, turn: int, body: List[bytes]) -> bytes:
        """With its body, which is copied once."""
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in self.headers]
        head = json.dumps([self.reason, self.version, headers, turn]).encode()
        return b"".join((len(head).to_bytes(4, "little"), head, *body))

    @classmethod
    def unpack(cls, status: int, data: memoryview) -> Reply:
        start = 4 + int.from_bytes(data[:4], "little")
        reason, version, headers, turn = json.loads(bytes(data[4:start]))
        pairs = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
        return cls(status, reason, version, pairs, bytes(data[start:]), turn)

    def kept_for(self, call: Call) -> float:
        mutation_ttl = call.options.mutation_ttl if call.writes() else 0
        return policy.kept_for(self.status, self.header(b"cache-control"), call.options.ttl, mutation_ttl)

    def header(self, wanted: bytes) -> bytes:
        return b",".join(value for name, value in self.headers if name.lower() == wanted)

    @property
    def kind(self) -> str:
        return self.header(b"content-type").partition(b";")[0].strip().lower().decode("latin-1")

    @property
    def length(self) -> Optional[int]:
        """Of the body, if the server says it."""
        if self.status in (204, 304):
            return 0
        length = self.header(b"content-length")
        return int(length) if length.isdigit() else None


class Live:
    """A response whose head is there. Its body comes piece by piece."""

    _ahead: Any = Ahead

    def __init__(self, head: Reply, response: Any, chunks: Any, close: Callable[[], Any]) -> None:
        self.head = head
        self.response = response
        """The HTTP library's object."""
        self.chunks = chunks
        """An iterator of the body."""
        self.close = close
        self.read: List[bytes] = []
        """What was read before its caller gets it."""
        self.is_whole = False
        self.flight: Optional[Flight] = None
        self._turn = RLock()  # since the garbage collector may close the response anywhere
        self._has_begun = False
        """Its caller reads it, or somebody does for others."""

    @property
    def is_untouched(self) -> bool:
        return self.flight is None and not self.read and not self.is_whole and not self._has_begun

    def read_on(self) -> None:
        """Others wait for it. It is read for them, unless its caller reads. For any thread."""
        self.read_ahead()

    def read_ahead(self) -> None:
        with self._turn:
            flight = self.flight
            if self._has_begun or flight is None or flight.is_over:
                return
            self._has_begun, self.flight = True, None
            self.chunks = self._ahead(flight, self.chunks, self.close)
            self.close = self.chunks.close
        self.chunks.start()

    @property
    def body(self) -> bytes:
        return b"".join(self.read)

    def comes_whole(self, call: Call) -> bool:
        """Whether to read it before its caller gets any of it: the caller wants all at once, or it is short, or the
        request may have to be repeated.
        """
        head = self.head
        if head.kind in policy.EVENTS or (head.kind in policy.STREAMS and call.streams is not False):
            return False
        if call.method == "HEAD" or (head.length is not None and head.length <= SHORT):
            return True
        return call.streams is False or (call.named() and (call.streams is None or head.status == 409))

    def is_read_along(self, call: Call) -> bool:
        """Whether it is a stream that several callers read as it comes."""
        head = self.head
        # The stream of a GET may be a session or a feed, of which each caller needs its own.
        if call.method == "GET" and b"public" not in map(
            bytes.strip, head.header(b"cache-control").lower().split(b",")
        ):
            return False
        return head.kind in policy.READ_ALONG and 200 <= head.status < 300 and not self.comes_whole(call)

    def take(self, chunk: bytes) -> bytes:
        if self.flight is not None:
            self.flight.add(chunk)
        return chunk

    def end(self, error: Optional[BaseException] = None, is_whole: bool = False) -> None:
        """Nothing more is read of it. Only the first end counts."""
        with self._turn:
            self._has_begun, flight = True, self.flight
        if flight is not None:
            flight.end(error, is_whole)

    def leave(self) -> None:
        """Its caller reads no more of it. Followers that can't send the request again get the rest."""
        flight = self.flight
        if flight is not None and flight.followers() and not flight.call.repeatable():
            self._has_begun = False
            self.read_ahead()
        self.end()

    def for_caller(self) -> Iterator[bytes]:
        with self._turn:
            self._has_begun = True
        try:
            yield from self.read
            for chunk in self.chunks:
                yield self.take(chunk)
        except GeneratorExit:
            self.leave()
            raise
        except BaseException as error:
            self.end(error)
            raise
        self.end(is_whole=True)


class AsyncLive(Live):
    """One whose body is an asynchronous iterator. Only the loop that it belongs to reads it."""

    _ahead = AsyncAhead

    def __init__(self, *response: Any) -> None:
        super().__init__(*response)
        self._call_soon = call_soon()

    def read_on(self) -> None:
        with suppress(RuntimeError):  # that loop has ended
            self._call_soon(self.read_ahead)

    async def for_caller_async(self) -> AsyncIterator[bytes]:
        self._has_begun = True
        try:
            for chunk in self.read:
                yield chunk
            async for chunk in self.chunks:
                yield self.take(chunk)
        except BaseException as error:
            self.end(error)
            raise
        self.end(is_whole=True)


class Flight:
    """A request that one caller sends for all who have the same one."""

    def __init__(self, call: Call, lead: Lead, turn: int, owner: object, tell: Callable[[str], None]) -> None:
        self.owner = owner
        """The task or thread whose request it is."""
        self.heard: Optional[float] = None
        """When the last bytes came."""
        self.call = call
        self.is_awaited = False
        self.has_left = False
        """Whether its first caller has."""
        self.is_multiplexed = False
        """Whether other requests use its connection at the same time."""
        self.on_timeout: Optional[Callable[[BaseException], object]] = None
        """Gives an error to the first caller, if another thread or task reads for it."""
        self._stream: Optional[Stream] = None
        self._live: Callable[[], Optional[Live]] = lambda: None
        self._turn, self._tell = turn, tell
        self._lead = lead
        self._unsettled = [True]  # of threads that end it at once, one takes this
        self._head: Optional[Reply] = None
        self._body: List[bytes] = []
        self._length = 0

    @property
    def is_over(self) -> bool:
        return not self._unsettled

    def followers(self) -> int:
        return self._lead.followers()

    def leave(self) -> bool:
        """The first caller waits no longer. Returns whether the request goes on, for its followers."""
        self.has_left, self.owner = True, None
        if not self.followers():
            self.end()
        return not self.is_over

    def goes_on(self, until: float) -> bool:
        """Returns whether anybody still waits. The first caller does ``until`` then, and gets its timeout here."""
        if self._stream is not None:  # its readers have their own timeouts
            return self._stream.is_wanted and (self._stream.readers > 0 or time.monotonic() < until)
        if self.has_left:
            return self.leave()
        if time.monotonic() < until:
            return True
        on_timeout = self.on_timeout
        if on_timeout is None or not self.followers():
            return False
        self.has_left, self.owner = True, None
        error = self.call.error_of("ReadTimeout", "timed out; the request goes on for other callers")
        self.call.explain(error, self._head.status if self._head is not None else None)
        on_timeout(error)
        return True

    def answered(self, live: Live) -> None:
        self.heard, self._head = time.monotonic(), live.head
        is_stream = live.head.kind in policy.EVENTS and not self.call.writes()  # two equal POSTs are one even so
        if is_stream or (live.head.length or 0) > self.call.options.max_response:
            self._decline(is_stream)
        else:
            live.flight = self

    def streamed(self, stream: Stream) -> None:
        """Its followers read the response from that stream."""
        self._stream = stream
        self._over("led", lambda: self._lead.complete_for(0, status=STREAMED))

    def leave_alone(self) -> None:
        """Its followers send their own requests."""
        self._decline(True)

    def streams(self, live: Live) -> None:
        """Its caller is to read the response."""
        self._live = ref(live)

    def read_on(self) -> None:
        """Others wait for the response, and its own caller may not read it."""
        self.is_awaited = True  # before the look: its caller looks at this once the response is there
        live = self._live()
        if live is not None:
            live.read_on()

    def add(self, chunk: bytes) -> None:
        self.heard = time.monotonic()
        if not self.is_over:
            self._body.append(chunk)
            self._length += len(chunk)
            if self._length > self.call.options.max_response:
                self._decline(False)

    def end(self, error: Optional[BaseException] = None, is_whole: bool = False) -> None:
        lead, head, call = self._lead, self._head, self.call
        if error is not None and head is not None:
            call.explain(error, head.status)
        if self.is_over:
            return
        # A reader that knows the length may close the response without asking for its end.
        if head is not None and (is_whole or (error is None and head.length == self._length)):
            kept, data = head.kept_for(call), head.pack(self._turn, self._body)
            self._over("led", lambda: lead.complete_for(kept, data, status=head.status))
        elif self._may_be_sent_by_another(error):
            self._over("failed", lead.cancel)  # another may have more time
        else:
            is_told = isinstance(error, Exception)  # else its caller has left
            name = type(error).__name__ if is_told else "ReadError"
            self._fail("failed", name, f"an identical request failed: {error}" if is_told else "", error)

    def _may_be_sent_by_another(self, error: Optional[BaseException]) -> bool:
        call = self.call
        if not isinstance(error, Exception):  # its caller has left
            return call.repeatable()
        # Only the library's own code is known to have made no attempt before this one.
        is_unsent = call.is_direct and self._head is None and call.is_unsent(error)
        return "Timeout" in type(error).__name__ and (call.repeatable() or is_unsent)

    def _decline(self, is_stream: bool) -> None:
        """Others send their own request, unless it mustn't be executed twice."""
        if is_stream or self.call.repeatable():
            self._over("declined", self._lead.decline)
        else:
            self._fail("declined", "ReadError", "the answer to an identical request is too long to share", None)

    def _fail(self, kind: str, name: str, text: str, error: Optional[BaseException]) -> None:
        lead, what = self._lead, self.call.known(error, self._head.status if self._head is not None else None)
        data = json.dumps([name, f"{text or 'an identical request failed'} ({what})", what]).encode()
        self._over(kind, lambda: lead.complete_for(0, data, status=FAILED))

    def _over(self, kind: str, settle: Callable[[], object]) -> None:
        try:
            self._unsettled.pop()
        except IndexError:
            return
        self._body, self.on_timeout = [], None  # the response may live on
        with suppress(OnceflightError):  # of a parent process, or of a table that was closed: nobody waits any more
            settle()
        self._tell(kind)

    def __del__(self) -> None:
        self.end()
