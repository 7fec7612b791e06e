"""An application's response: whole before anything is sent, unless it has no length, or is too large to keep."""

from __future__ import annotations

import asyncio
from typing import Any, Awaitable, Callable, Dict, List, MutableMapping, Optional, Tuple

from ._http.rules import BROKE_OFF, Answer, Headers
from ._http.recording import Keeper, OnChunk, Recording, has_no_length

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]


Aside = Callable[[Callable[[], Any]], Awaitable[Any]]
"""Makes a call that may wait for the store."""

BODY = "http.response.body"

UNRECORDED = frozenset(("http.response.debug", "http.response.early_hint", "http.response.push"))
"""The messages of these extensions are not part of the response, so they go straight to the server."""


class Collector:
    """What an application speaks to in the server's place. ``send`` returns True with the last message: then ``end`` is due."""

    def __init__(self, method: str, keeper: Keeper, aside: Aside, client: Client, on_chunk: OnChunk = None) -> None:
        self._on_chunk = on_chunk
        self._method, self._keeper, self._aside, self._client = method, keeper, aside, client
        self._recording: Optional[Recording] = None
        self._awaited = "http.response.start"
        self._is_settled = False
        self.has_sent = False
        """The client has the head."""

    async def send(self, message: Message) -> bool:
        if message["type"] in UNRECORDED:
            await self._client.send(message)
            return False
        if message["type"] != self._awaited:
            raise RuntimeError(f"the application sent {message['type']}, not {self._awaited}")
        if self._client.is_overdue:
            raise OSError("the client has left")  # as servers say it; nothing else may end the stream
        recording = self._recording
        if recording is None:
            begun = head(message)
            self._recording, self._awaited = Recording(begun, self._keeper.max_len, self._on_chunk), BODY
            if has_no_length(self._method, begun) and _opens_events(begun):
                await self._start(await self._aside(lambda: self._keeper.begin(begun)), b"")
            return False
        piece = message.get("body", b"") if self._method != "HEAD" else b""
        is_last = not message.get("more_body", False)
        if is_last:
            self._awaited = "nothing more"
        if not self._is_settled and not recording.add(piece):
            begun, self._is_settled = recording.take(), True
            first = await self._aside(lambda: self._keeper.settle(begun, is_whole=False))
            await self._start(first, begun.body)
        elif not is_last and not self.has_sent and has_no_length(self._method, recording.head):
            await self._start(await self._aside(lambda: self._keeper.begin(recording.head)), b"")
        if self.has_sent and piece:
            await self._client.send({"type": BODY, "body": piece, "more_body": True})
        return is_last

    def whole(self) -> Optional[Answer]:
        """After the last message: what ``end`` settles with. None: the key is settled."""
        return None if self._is_settled else self._recording.take()

    async def end(self, answer: Optional[Answer]) -> Optional[Answer]:
        """Settles the key. Returns what is to be sent, unless the client has got it as it came."""
        self._is_settled = True
        if answer is not None:
            answer = await self._aside(lambda: self._keeper.settle(answer))
        if not self.has_sent:
            return answer
        await self._client.send({"type": BODY, "body": b""})
        return None

    async def break_off(self) -> None:
        """The application has stopped, because its client had left too long ago."""
        if self._recording is not None and not self._is_settled:
            begun, self._is_settled = self._recording.take(), True
            await self._aside(lambda: self._keeper.settle(begun, is_whole=False, signs=BROKE_OFF))

    async def _start(self, first: Answer, begun: bytes) -> None:
        if not self.has_sent:
            self.has_sent = True
            self._client.expects_end()
            await start(first, self._client.send)
            if begun:
                await self._client.send({"type": BODY, "body": begun, "more_body": True})


def _opens_events(head: Answer) -> bool:
    """Whether a client waits for the head alone. The first event may take long."""
    return any(name.lower() == "content-type" and "text/event-stream" in value.lower() for name, value in head.headers)


def head(message: Message) -> Answer:
    """What a response begins with."""
    headers = message.get("headers", ())
    return Answer(message["status"], [(bytes(it[0]).decode("latin-1"), bytes(it[1]).decode("latin-1")) for it in headers], b"")


def encoded(headers: Headers) -> List[Tuple[bytes, bytes]]:
    return [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in headers]


async def start(answer: Answer, send: Send) -> None:
    await send({"type": "http.response.start", "status": answer.code, "headers": encoded(answer.headers)})


async def tell(answer: Answer, method: str, send: Send) -> None:
    answer = answer.framed(method)
    await start(answer, send)
    await send({"type": "http.response.body", "body": answer.body})


def changed(change: Callable[[Answer], Answer], send: Send) -> Send:
    """For an application whose response gets another head."""

    async def tell_changed(message: Message) -> None:
        if message["type"] == "http.response.start":
            first = head(message)
            answer = change(first)
            if answer != first or not isinstance(message.get("headers", []), (list, tuple)):  # an iterator is spent
                message = {**message, "status": answer.code, "headers": encoded(answer.headers)}
        await send(message)

    return tell_changed


def supported_extensions(scope: Scope) -> Dict[str, Any]:
    """Returns the server's extensions without those that send a response as anything but bytes, such as a file path."""
    extensions = scope.get("extensions") or {}
    return {
        name: value for name, value in extensions.items() if name in UNRECORDED or not name.startswith("http.response.")
    }


def header_of(scope: Scope, name: str) -> Optional[str]:
    """Several of one name are joined, as in WSGI."""
    wanted = name.encode()
    values = [value.decode("latin-1") for field, value in scope["headers"] if field == wanted]
    return ("; " if name == "cookie" else ",").join(values) if values else None


class Client:
    """Gets a response as it comes. It may leave, and the execution goes on: a stream for ``finish_within`` seconds."""

    def __init__(self, receive: Receive, send: Send, finish_within: float) -> None:
        self._receive, self._send, self._finish_within = receive, send, finish_within
        self._has_left = self._is_closed = self._streams = self.is_overdue = False
        self._timer: Optional[asyncio.TimerHandle] = None
        self._is_over = asyncio.Event()

    def expects_end(self) -> None:
        """The client has got the head."""
        self._streams = True
        self._time()

    def leave(self, *, is_closed: bool = True) -> None:
        """After a disconnect alone the server still takes messages, and drops them."""
        self._has_left, self._is_closed = True, self._is_closed or is_closed
        self._time()

    def end(self) -> None:
        """The response is whole, or given up."""
        self._is_over.set()
        if self._timer is not None:
            self._timer.cancel()

    async def send(self, message: Message) -> None:
        if not self._is_closed:
            try:
                await self._send(message)
            except OSError:  # so servers say that it has left
                self.leave()

    async def disconnect(self) -> Message:
        """What the application receives after the request's body. It comes when the response is over."""
        listening = asyncio.ensure_future(self._listen())
        try:
            await self._is_over.wait()
        finally:
            listening.cancel()
        return {"type": "http.disconnect"}

    async def _listen(self) -> None:
        if not self._has_left and (await self._receive())["type"] == "http.disconnect":
            self.leave(is_closed=False)

    def _time(self) -> None:
        if self._has_left and self._streams and self._timer is None and not self._is_over.is_set():
            self._timer = asyncio.get_running_loop().call_later(self._finish_within, self._give_up)

    def _give_up(self) -> None:
        self.is_overdue = True
        self.end()
