"""Records a streaming response. The client receives each chunk immediately, and the complete body is stored."""

from __future__ import annotations

import asyncio
from typing import AsyncIterator, Optional

from asgiref.sync import sync_to_async
from django.http import StreamingHttpResponse

from .._http.recording import Recording, Stream, StreamKeeper
from .._http.rules import BROKE_OFF, Answer


def record(response: StreamingHttpResponse, head: Answer, keeper: StreamKeeper) -> Optional[Relay]:
    """Starts recording the content. For asynchronous content, returns the ``Relay`` that reads it."""
    content, recording = response.streaming_content, Recording(head, keeper.max_len)
    if getattr(response, "is_async", False):
        relay = Relay(content, Stream(iter(()), lambda: None, keeper, recording), keeper.finish_within)
        response.streaming_content = relay.chunks()
        return relay
    stream = Stream(iter(content), lambda: None, keeper, recording)
    response.streaming_content = stream
    # `stream.close` must run before Django closes the view's generator, because a closed generator would look like a
    # complete stream.
    response._resource_closers.insert(0, stream.close)
    return None


class Relay:
    """Reads the content in a separate task, because Django cancels the request's task when the client disconnects."""

    def __init__(self, content: AsyncIterator[bytes], stream: Stream, finish_within: float) -> None:
        self._content, self._stream, self._finish_within = content, stream, finish_within
        self._task: Optional[asyncio.Task[None]] = None
        self._has_client_stopped = False

    def start(self) -> asyncio.Task[None]:
        """Starts reading. The task is cancelled after ``finish_within`` seconds unless a client is reading."""
        if self._task is None:
            self._queue: asyncio.Queue[Optional[bytes]] = asyncio.Queue()
            self._task = asyncio.ensure_future(self._read())
            self._start_timer(self._task)
        return self._task

    async def chunks(self) -> AsyncIterator[bytes]:
        task = self.start()
        self._timer.cancel()
        try:
            while (chunk := await self._queue.get()) is not None:
                self._queue.task_done()
                yield chunk
        finally:
            self._has_client_stopped = True
            self._start_timer(task)
            while not self._queue.empty():  # The task may be waiting for the queue to drain.
                self._queue.get_nowait()
                self._queue.task_done()
            await asyncio.wait([task])
        task.result()

    def _start_timer(self, task: asyncio.Task[None]) -> None:
        timer = self._timer = asyncio.get_running_loop().call_later(self._finish_within, task.cancel)
        task.add_done_callback(lambda _: timer.cancel())

    async def _read(self) -> None:
        try:
            async for chunk in self._content:
                await sync_to_async(self._stream.add)(chunk)
                self._queue.put_nowait(chunk)
                # If the body is too large to store, the task no longer reads ahead, but waits for the client.
                if not self._stream.is_recorded:
                    if self._has_client_stopped:
                        return
                    await self._queue.join()
            await sync_to_async(self._stream.end)()
        except asyncio.CancelledError:
            await sync_to_async(self._stream.end)(is_whole=False, signs=BROKE_OFF)
            raise
        except Exception as error:
            await sync_to_async(self._stream.fail)(error)
            raise
        finally:
            self._queue.put_nowait(None)
