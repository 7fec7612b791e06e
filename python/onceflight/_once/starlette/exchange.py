"""One Starlette or FastAPI request, from its claim to its response. A waiting request occupies no thread."""

from __future__ import annotations

import asyncio
from threading import Lock
from typing import Any, Callable, Mapping, NamedTuple, Optional

from anyio import CancelScope, CapacityLimiter, from_thread, sleep, to_thread
from starlette.concurrency import run_in_threadpool

from ..._asgi_response import Client, Collector, Message, Receive, Scope, Send, tell
from ..._http import cors
from ..._http.rules import NO_RESPONSE, Answer
from ..database import T
from ..forms import has_errors
from ..sqlalchemy.work import SessionWork

GRACE = 0.5
"""The number of seconds that a response waits for a dependency to start its commit. FastAPI runs background tasks
first, and those must not delay the client."""

# AnyIO has this function since version 4.1.
_check_cancelled: Callable[[], None] = getattr(from_thread, "check_cancelled", lambda: None)


class ActiveRequest(NamedTuple):
    work: SessionWork
    client: Client
    collector: Collector


class Exchange:
    def __init__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self._scope, self._receive, self._send = scope, receive, send
        self._active: Optional[ActiveRequest] = None
        self._has_returned = False  # This refers to the endpoint.
        self._late: Optional[Answer] = None  # This response waits for a dependency's commit.
        # This task sends the response if that commit doesn't start.
        self._early: Optional[asyncio.Task[None]] = None
        self._is_sent = False
        self._lock, self._in_thread = Lock(), False
        self._cancelled: Optional[BaseException] = None

    # Called by @once

    @property
    def is_active(self) -> bool:
        return self._active is not None

    @property
    def work(self) -> Optional[SessionWork]:
        return None if self._active is None else self._active.work

    async def run(self, work: SessionWork, endpoint: Callable[[], Any], *, is_async: bool) -> Any:
        """Calls the endpoint, unless the request gets an ``early_response``.

        If the process dies between the claim and the endpoint, the outcome is unknown. To keep that window short, the
        thread that obtains the lead calls the endpoint directly, without waiting for the event loop or another thread.
        """
        client = Client(self._receive, self._send, work.finish_within)
        it = ActiveRequest(work, client, Collector(self._scope["method"], work, _in_shielded_thread, client))

        def claim() -> Any:
            work.claim()
            return self._call_in_thread(it, endpoint) if work.leads and not is_async else None

        returned = None
        try:
            for pause in work.backoff():
                await sleep(pause)
                returned = await run_in_threadpool(claim)
            if work.early_response is not None:
                return None
            if is_async and self._enter(it):
                returned = await endpoint()
        except BaseException as error:
            work.error = error
            with self._lock:
                if self._in_thread:
                    self._cancelled, self._active = error, None
                elif work.leave():
                    self._active = None
            raise
        self._has_returned = True
        context = getattr(returned, "context", None)
        work.shows_errors = isinstance(context, Mapping) and has_errors(context.values())
        return returned

    def _enter(self, it: ActiveRequest) -> bool:
        if not it.work.enter():
            return False
        self._active = it
        # Without these extensions, the response arrives as bytes and never as a file path.
        extensions = self._scope.get("extensions") or {}
        kept = {name: value for name, value in extensions.items() if not name.startswith("http.response.")}
        self._scope["extensions"] = kept
        return True

    def _call_in_thread(self, it: ActiveRequest, endpoint: Callable[[], Any]) -> Any:
        """A thread can't be interrupted, so a cancelled request holds its key until the endpoint returns."""
        _check_cancelled()
        with self._lock:
            self._in_thread = self._enter(it)
            if not self._in_thread:
                return None
        try:
            return endpoint()
        finally:
            with self._lock:
                self._in_thread, cancelled = False, self._cancelled
            if cancelled is not None:
                it.work.fail(cancelled)

    # Called by the middleware

    async def receive(self) -> Message:
        """Hides a disconnect from a streaming response, so that the stream runs to completion."""
        message = await self._receive()
        it = self._active
        if message["type"] != "http.disconnect" or it is None or not self._has_returned or not running_loop():
            return message
        it.client.leave(is_closed=False)
        return await it.client.disconnect()

    async def send(self, message: Message) -> None:
        it = self._active
        if it is None:
            await self._send(message)
        elif await it.collector.send(message):
            await self._take(it)

    async def _take(self, it: ActiveRequest) -> None:
        """Handles a complete response."""
        answer, view = it.collector.whole(), it.work.transaction
        if answer is None or view is None or not view.awaits_commit or (verdict := it.work.note_answer(answer)).undoes:
            await self._finish(it, answer)
            return
        view.expects_answer()
        self._late = answer
        if not it.collector.has_sent and not view.has_deferred_commits and running_loop():
            self._early = asyncio.ensure_future(self._send_early(it, answer.with_keep_header(verdict.keep_header)))

    async def end(self) -> None:
        """Finishes the request after the application has returned."""
        if self._early is not None and self._is_sent:
            await self._early
        elif self._early is not None:
            self._early.cancel()
        if self._active is not None and self._late is not None:
            await self._finish(self._active, self._late)
        elif self._active is not None:
            await self.fail(RuntimeError("the application returned before its response was whole"))

    async def fail(self, error: BaseException) -> bool:
        """Settles a failed request. Returns True if the error only ends a stream that was abandoned after
        its timeout."""
        it, self._active = self._active, None
        if it is None:
            return False
        it.client.end()
        if it.client.is_overdue and isinstance(error, Exception):
            await it.collector.break_off()
            return True
        if self._early is not None and not self._is_sent:
            self._early.cancel()
        await _in_shielded_thread(lambda: it.work.fail(error))
        if isinstance(error, Exception):
            await self._send_failure(it, self._late)
        return False

    async def _send_early(self, it: ActiveRequest, answer: Answer) -> None:
        await asyncio.sleep(GRACE)
        if it.work.transaction is not None and it.work.transaction.last_commit is None:
            self._is_sent = True
            await tell(answer, self._scope["method"], it.client.send)

    async def _finish(self, it: ActiveRequest, answer: Optional[Answer]) -> None:
        self._active = None
        try:
            first = await it.collector.end(answer)
        except Exception:
            await self._send_failure(it, answer)
            raise
        else:
            if first is not None and not self._is_sent:
                await tell(first, self._scope["method"], self._send)
        finally:
            it.client.end()

    async def _send_failure(self, it: ActiveRequest, answer: Optional[Answer]) -> None:
        if not it.collector.has_sent and not self._is_sent:
            lost = cors.granted(it.work.refuse(NO_RESPONSE), [] if answer is None else answer.headers)
            await tell(lost, self._scope["method"], self._send)


async def _in_shielded_thread(call: Callable[[], T]) -> T:
    """Calls on a dedicated thread, so that a request settles even if it is cancelled, or if all of the framework's
    threads are waiting for its connection."""
    with CancelScope(shield=True):
        called = to_thread.run_sync(call, limiter=CapacityLimiter(1))
        result = await (asyncio.shield(called) if running_loop() else called)
    return result


def running_loop() -> Optional[asyncio.AbstractEventLoop]:
    """Returns None if the server runs on Trio."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
