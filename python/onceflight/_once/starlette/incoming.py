"""Waits for a request's body before its claim, so that a dropped connection can't fail the endpoint and block its lock.

The server's messages are buffered unchanged, so the application's own parsers and size limits still apply to them.
"""

from __future__ import annotations

from collections import deque
from typing import Deque, Union

from starlette.exceptions import HTTPException

from ..._asgi_response import Message, Receive, Scope, header_of
from ..bodies import MAX_BUFFERED_LEN, MAX_CHUNKED_LEN, is_json


class Incoming:
    """The messages of one request."""

    def __init__(self, scope: Scope, receive: Receive) -> None:
        self._scope = scope
        self._receive = receive
        self._buffered: Deque[Union[Message, HTTPException]] = deque()
        self._received_len = 0
        self._has_more = True
        self._is_dropped = False

    async def receive(self) -> Message:
        result = self._buffered.popleft() if self._buffered else await self._receive_from_server()
        if isinstance(result, HTTPException):
            raise result
        return result

    async def await_body(self) -> bool:
        """Returns False if the connection ends within the body. A large body is left to the endpoint to stream."""
        length = header_of(self._scope, "content-length")
        if length is None:
            max_len = MAX_CHUNKED_LEN if is_json(header_of(self._scope, "content-type") or "") else 0
        else:
            max_len = MAX_BUFFERED_LEN if length.isdecimal() and 0 < int(length) <= MAX_BUFFERED_LEN else 0
        while self._has_more and self._received_len < max_len:
            self._buffered.append(await self._receive_from_server())
        return not self._is_dropped

    async def _receive_from_server(self) -> Union[Message, HTTPException]:
        try:
            message = await self._receive()
        except HTTPException as error:  # An outer middleware's size limit concerns only an endpoint that reads.
            self._has_more = False
            return error
        if message["type"] == "http.disconnect" and self._has_more:
            self._is_dropped = True
        self._received_len += len(message.get("body", b""))
        self._has_more = message.get("more_body", False)
        return message
