"""A streaming response of a view with a key. Its client gets each piece at once, and the key keeps all of them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import AsyncIterator, Optional

from asgiref.sync import sync_to_async
from django.http import StreamingHttpResponse

from .._http_rules import BROKE_OFF, Answer
from .._recording import Recording, Stream, StreamKeeper


def record(response: StreamingHttpResponse, head: Answer, keeper: StreamKeeper) -> Optional[Reader]:
    """Returns what reads the content, if that is asynchronous."""
    content, recording = response.streaming_content, Recording(head, keeper.most)
    if getattr(response, "is_async", False):
        reader = Reader(content, Stream(iter(()), lambda: None, keeper, recording), keeper.finish_within)
        response.streaming_content = reader.pieces()
        return reader
    stream = Stream(iter(content), lambda: None, keeper, recording)
    response.streaming_content = stream
    # Before the view's own generator is closed, which would look like its end.
    response._resource_closers.insert(0, stream.close)
    return None


class Reader:
    """Reads in a task of its own, because Django cancels the request's when the client leaves."""

    def __init__(self, content: AsyncIterator[bytes], stream: Stream, finish_within: float) -> None:
        self._content, self._stream, self._finish_within = content, stream, finish_within
        self._task: Optional[asyncio.Task[None]] = None
        self._queue: Optional[asyncio.Queue[Optional[bytes]]] = None  # while a client reads

    async def pieces(self) -> AsyncIterator[bytes]:
        queue = self._queue = asyncio.Queue(1)
        self._task = asyncio.ensure_future(self._read())
        try:
            while (piece := await queue.get()) is not None:
                yield piece
        finally:
            await self.finish()

    async def finish(self) -> None:
        """Reads the rest, for the client's retry."""
        queue, self._queue = self._queue, None
        if queue is not None and queue.full():
            queue.get_nowait()
        task = self._task = self._task or asyncio.ensure_future(self._read())
        await asyncio.wait([task], timeout=self._finish_within)
        if task.cancel():
            with suppress(asyncio.CancelledError):
                await task
            await sync_to_async(self._stream.end)(is_whole=False, signs=BROKE_OFF)
        else:
            task.result()

    async def _read(self) -> None:
        try:
            async for piece in self._content:
                await sync_to_async(self._stream.add)(piece)
                if self._queue is not None:
                    await self._queue.put(piece)
                elif not self._stream.is_recorded:
                    return
            await sync_to_async(self._stream.end)()
        except Exception as error:
            await sync_to_async(self._stream.fail)(error)
            raise
        finally:
            if self._queue is not None:
                await self._queue.put(None)
