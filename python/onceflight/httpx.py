"""`httpx <https://www.python-httpx.org>`_, with identical requests sent once, and each operation with a name executed
once.

client = Client()  # in place of httpx.Client; AsyncClient in place of httpx.AsyncClient
client.post(url, json=payment, headers={"Idempotency-Key": "order-7/payment"})

``onceflight.client`` has the rules and the options.
"""

from __future__ import annotations

import math
import time
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from types import TracebackType
from typing import Any, AsyncIterator, Callable, Dict, Iterator, Optional, Type

import httpcore
import httpx

from ._client.answers import AsyncLive, Live, Reply
from ._client.sockets import is_own, trace, trace_async
from ._client.steps import Answer
from ._client_call import Call
from .client import NUMBERS, Coalesce, Options, run, run_async

__all__ = ["AsyncClient", "AsyncTransport", "Client", "Transport"]

VERSIONS = {b"HTTP/1.0": 10, b"HTTP/1.1": 11, b"HTTP/2": 20}

# Whether the caller wants the response as it comes. Only our own clients know.
_streams: ContextVar[Optional[bool]] = ContextVar("onceflight_streams", default=None)


class Client(httpx.Client):
    """Takes all arguments of ``httpx.Client``."""

    def __init__(self, *, coalesce: Optional[Coalesce] = None, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.coalesce = coalesce or Coalesce()
        self._number = next(NUMBERS)

    def send(self, request: httpx.Request, *, stream: bool = False, **arguments: Any) -> httpx.Response:
        token = _streams.set(stream)
        try:
            return super().send(request, stream=stream, **arguments)
        finally:
            _streams.reset(token)

    def _transport_for_url(self, url: httpx.URL) -> httpx.BaseTransport:
        """Who asks outside of ``send`` gets httpx's own."""
        usual = super()._transport_for_url(url)
        return usual if _streams.get() is None else Transport(self.coalesce, usual, _number=self._number)


class AsyncClient(httpx.AsyncClient):
    """Takes all arguments of ``httpx.AsyncClient``."""

    def __init__(self, *, coalesce: Optional[Coalesce] = None, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.coalesce = coalesce or Coalesce()
        self._number = next(NUMBERS)

    async def send(self, request: httpx.Request, *, stream: bool = False, **arguments: Any) -> httpx.Response:
        token = _streams.set(stream)
        try:
            return await super().send(request, stream=stream, **arguments)
        finally:
            _streams.reset(token)

    def _transport_for_url(self, url: httpx.URL) -> httpx.AsyncBaseTransport:
        usual = super()._transport_for_url(url)
        return usual if _streams.get() is None else AsyncTransport(self.coalesce, usual, _number=self._number)


class Transport(httpx.BaseTransport):
    """For an ``httpx.Client``. ``transport`` sends the requests. Without one, httpx does, with its usual ``settings``,
    such as ``verify``, ``http2`` or ``proxy``, and with the proxies of the environment.
    """

    def __init__(
        self,
        coalesce: Optional[Coalesce] = None,
        transport: Optional[httpx.BaseTransport] = None,
        *,
        _number: Optional[int] = None,
        **settings: Any,
    ) -> None:
        _check(transport, settings)
        self.coalesce = coalesce or Coalesce()
        if transport is None:
            transport = _Usual(httpx.Client(**settings))
        self._inner = transport
        self._number = next(NUMBERS) if _number is None else _number

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        options = self.coalesce.options()
        body = request.read() if _is_short(request, options) else None
        inner = self._inner.choose(request) if isinstance(self._inner, _Usual) else self._inner
        is_direct = isinstance(inner, httpx.HTTPTransport) and is_own(inner.handle_request, "httpx")

        def send(until: float) -> Live:
            with _extended(request, until, trace if is_direct else None):
                response = inner.handle_request(request)
            stream = response.stream
            assert isinstance(stream, httpx.SyncByteStream)
            return Live(_head(response), response, iter(stream), stream.close)

        answer = run(self.coalesce, _call(request, body, self._number, options, is_direct), send)
        return _response(answer, _Stream)

    def close(self) -> None:
        self._inner.close()

    def __enter__(self) -> Transport:
        self._inner.__enter__()
        return self

    def __exit__(
        self,
        kind: Optional[Type[BaseException]] = None,
        error: Optional[BaseException] = None,
        trace: Optional[TracebackType] = None,
    ) -> None:
        self._inner.__exit__(kind, error, trace)


class AsyncTransport(httpx.AsyncBaseTransport):
    """The same for ``httpx.AsyncClient``."""

    def __init__(
        self,
        coalesce: Optional[Coalesce] = None,
        transport: Optional[httpx.AsyncBaseTransport] = None,
        *,
        _number: Optional[int] = None,
        **settings: Any,
    ) -> None:
        _check(transport, settings)
        self.coalesce = coalesce or Coalesce()
        if transport is None:
            transport = _AsyncUsual(httpx.AsyncClient(**settings))
        self._inner = transport
        self._number = next(NUMBERS) if _number is None else _number

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        options = self.coalesce.options()
        body = await request.aread() if _is_short(request, options) else None
        inner = self._inner.choose(request) if isinstance(self._inner, _AsyncUsual) else self._inner
        is_direct = isinstance(inner, httpx.AsyncHTTPTransport) and is_own(inner.handle_async_request, "httpx")

        async def send(until: float) -> Live:
            with _extended(request, until, trace_async if is_direct else None):
                response = await inner.handle_async_request(request)
            stream = response.stream
            assert isinstance(stream, httpx.AsyncByteStream)
            return AsyncLive(_head(response), response, stream.__aiter__(), stream.aclose)

        answer = await run_async(self.coalesce, _call(request, body, self._number, options, is_direct), send)
        return _response(answer, _AsyncStream)

    async def aclose(self) -> None:
        await self._inner.aclose()

    async def __aenter__(self) -> AsyncTransport:
        await self._inner.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: Optional[Type[BaseException]] = None,
        error: Optional[BaseException] = None,
        trace: Optional[TracebackType] = None,
    ) -> None:
        await self._inner.__aexit__(kind, error, trace)


class _Usual(httpx.BaseTransport):
    """Chooses the transport of each request as this client does, such as that of a proxy."""

    def __init__(self, client: httpx.Client) -> None:
        self._client = client

    def choose(self, request: httpx.Request) -> httpx.BaseTransport:
        return self._client._transport_for_url(request.url)

    def close(self) -> None:
        self._client.close()


class _AsyncUsual(httpx.AsyncBaseTransport):
    def __init__(self, client: httpx.AsyncClient) -> None:
        self._client = client

    def choose(self, request: httpx.Request) -> httpx.AsyncBaseTransport:
        return self._client._transport_for_url(request.url)

    async def aclose(self) -> None:
        await self._client.aclose()


class _Stream(httpx.SyncByteStream):
    """What is left of a response for its caller."""

    def __init__(self, live: Live) -> None:
        self._live = live

    def __iter__(self) -> Iterator[bytes]:
        return self._live.for_caller()

    def close(self) -> None:
        self._live.leave()
        self._live.close()


class _AsyncStream(httpx.AsyncByteStream):
    def __init__(self, live: AsyncLive) -> None:
        self._live = live

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._live.for_caller_async()

    async def aclose(self) -> None:
        self._live.end()
        await self._live.close()


class _Left(Dict[str, Optional[float]]):
    """The time limits of a request that has to end by some time. Each is asked for when it begins to count."""

    def __init__(self, own: Dict[str, Optional[float]], until: float) -> None:
        super().__init__(own)
        self._until = until

    def get(self, name: str, default: Any = None) -> Any:
        own, left = super().get(name, default), max(self._until - time.monotonic(), 0.001)
        return left if own is None else min(own, left)


@contextmanager
def _extended(request: httpx.Request, until: float, tracer: Optional[Callable[..., Any]]) -> Iterator[None]:
    """The transport keeps the extensions that it finds, also for the body."""
    own = request.extensions
    added: Dict[str, Any] = {}
    if until != math.inf:
        added["timeout"] = _Left(own.get("timeout", {}), until)
    if tracer is not None:
        added["trace"] = partial(tracer, httpcore.ReadTimeout, own.get("trace"))
    request.extensions = {**own, **added} if added else own
    try:
        yield
    finally:
        request.extensions = own


def _check(transport: object, settings: Dict[str, Any]) -> None:
    if transport is not None and settings:
        raise TypeError(f"{', '.join(settings)}: the transport that you pass has its own settings, so set it there")


def _is_short(request: httpx.Request, options: Options) -> bool:
    """Whether to read the body, to compare it with others'."""
    if "transfer-encoding" in request.headers or _rewind(request) is None:
        return False
    return int(request.headers.get("content-length", 0)) <= options.max_request


def _rewind(request: httpx.Request) -> Optional[Callable[[], object]]:
    """What makes the body readable once more."""
    stream: Any = request.stream
    files = [getattr(field, "file", b"") for field in getattr(stream, "fields", ())]  # of a form, which rewinds them
    content: Any = getattr(stream, "_stream", b"")  # what the caller has passed
    if not all(isinstance(each, (str, bytes, list, tuple)) or _is_seekable(each) for each in (*files, content)):
        return None
    if _is_seekable(content):
        return partial(content.seek, content.tell())
    return lambda: None


def _is_seekable(file: Any) -> bool:
    return hasattr(file, "seek") and (not hasattr(file, "seekable") or bool(file.seekable()))


def _call(request: httpx.Request, body: Optional[bytes], number: int, options: Options, is_direct: bool) -> Call:
    return Call(
        method=request.method,
        url=str(request.url),
        headers=list(request.headers.raw),
        body=body,
        rewind=_rewind(request),
        streams=_streams.get(),
        terms=str(number),
        patience=request.extensions.get("timeout", {}).get("read"),
        errors=(httpx.TimeoutException, httpx.NetworkError, httpx.RemoteProtocolError, httpx.ProxyError),
        is_unsent=_is_unsent,
        error_of=lambda name, text: _error(name, text, request),
        options=options,
        is_direct=is_direct,
    )


def _is_unsent(error: BaseException) -> bool:
    return isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError))


def _error(name: str, text: str, request: httpx.Request) -> httpx.TransportError:
    kind = getattr(httpx, name, None)
    if not (isinstance(kind, type) and issubclass(kind, httpx.TransportError)):
        kind = httpx.ReadError
    return kind(text, request=request)


def _head(response: httpx.Response) -> Reply:
    version = VERSIONS.get(response.extensions.get("http_version", b""), 11)
    reason = response.extensions.get("reason_phrase", b"").decode("latin-1")
    return Reply(response.status_code, reason, version, list(response.headers.raw))


def _response(answer: Answer, stream: Callable[[Any], Any]) -> httpx.Response:
    if isinstance(answer, Live) and answer.response is not None:
        response: httpx.Response = answer.response
        if not answer.is_untouched:
            response.stream = httpx.ByteStream(answer.body) if answer.is_whole else stream(answer)
        return response
    head, body = (answer.head, stream(answer)) if isinstance(answer, Live) else (answer, httpx.ByteStream(answer.body))
    versions = {number: name for name, number in VERSIONS.items()}
    extensions = {"http_version": versions[head.version], "reason_phrase": head.reason.encode("latin-1")}
    return httpx.Response(head.status, headers=head.headers, stream=body, extensions=extensions)
