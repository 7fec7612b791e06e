"""`httpx <https://www.python-httpx.org>`_ clients that coalesce identical requests and retry idempotent operations.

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
from typing import Any, AsyncIterator, Callable, Dict, Generic, Iterator, Optional, TypeVar

import httpcore
import httpx

from ._client import policy
from ._client.responses import AsyncLiveResponse, LiveResponse, Received, ResponseData
from ._client.sockets import is_unpatched, trace, trace_async
from ._client_call import Call
from ._common.loops import run_blocking
from .client import CLIENT_IDS, Coalesce, Options

__all__ = ["AsyncClient", "AsyncTransport", "Client", "Transport"]

Inner = TypeVar("Inner", httpx.BaseTransport, httpx.AsyncBaseTransport)

VERSIONS = {b"HTTP/1.0": 10, b"HTTP/1.1": 11, b"HTTP/2": 20}

# Whether the caller streams the response. Only this module's clients set it.
_streams: ContextVar[Optional[bool]] = ContextVar("onceflight_streams", default=None)


class _Client:
    def __init__(self, *, coalesce: Optional[Coalesce] = None, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.coalesce = coalesce or Coalesce()
        self._client_id = next(CLIENT_IDS)


class Client(_Client, httpx.Client):
    """Takes all arguments of ``httpx.Client``."""

    def send(self, request: httpx.Request, *, stream: bool = False, **arguments: Any) -> httpx.Response:
        token = _streams.set(stream)
        try:
            return super().send(request, stream=stream, **arguments)
        finally:
            _streams.reset(token)

    def _transport_for_url(self, url: httpx.URL) -> httpx.BaseTransport:
        """Returns the coalescing transport during ``send``, and httpx's own transport at any other time."""
        default = super()._transport_for_url(url)
        return default if _streams.get() is None else Transport(self.coalesce, default, _client_id=self._client_id)


class AsyncClient(_Client, httpx.AsyncClient):
    """Takes all arguments of ``httpx.AsyncClient``."""

    async def send(self, request: httpx.Request, *, stream: bool = False, **arguments: Any) -> httpx.Response:
        token = _streams.set(stream)
        try:
            return await super().send(request, stream=stream, **arguments)
        finally:
            _streams.reset(token)

    def _transport_for_url(self, url: httpx.URL) -> httpx.AsyncBaseTransport:
        default = super()._transport_for_url(url)
        return default if _streams.get() is None else AsyncTransport(self.coalesce, default, _client_id=self._client_id)


class _Transport(Generic[Inner]):
    """The code that the blocking transport and the async transport have in common."""

    _is_async: bool

    def __init__(
        self,
        coalesce: Optional[Coalesce] = None,
        transport: Optional[Inner] = None,
        *,
        _client_id: Optional[int] = None,
        **settings: Any,
    ) -> None:
        if transport is not None and settings:
            raise TypeError(f"{', '.join(settings)}: the transport that you pass has its own settings, so set it there")
        self.coalesce = coalesce or Coalesce()
        self._client_id = next(CLIENT_IDS) if _client_id is None else _client_id
        self._has_user_transport = transport is not None
        client_class = httpx.AsyncClient if self._is_async else httpx.Client
        self._inner: Any = client_class(**settings) if transport is None else transport
        """The program's transport, or an httpx client that selects a transport (such as a proxy's) for each request."""

    def _inner_for(self, request: httpx.Request) -> Any:
        return self._inner if self._has_user_transport else self._inner._transport_for_url(request.url)

    def _call(
        self, request: httpx.Request, body: Optional[bytes], options: Options, is_direct: bool, send: Any
    ) -> Call:
        return Call(
            method=request.method,
            url=str(request.url),
            headers=list(request.headers.raw),
            body=body,
            rewind=_rewind(request),
            streams=_streams.get(),
            variant=str(self._client_id),
            read_timeout=request.extensions.get("timeout", {}).get("read"),
            errors=(httpx.TimeoutException, httpx.NetworkError, httpx.RemoteProtocolError, httpx.ProxyError),
            is_unsent=_is_unsent,
            error_of=lambda name, text: _error(name, text, request),
            options=options,
            is_direct=is_direct,
            send=send,
            is_async=self._is_async,
        )


class Transport(_Transport[httpx.BaseTransport], httpx.BaseTransport):
    """A transport for an ``httpx.Client``. It sends requests through ``transport``. If that argument is omitted, it
    uses httpx's own transport with ``settings`` such as ``verify``, ``http2`` or ``proxy``, and with the proxies of the
    environment.
    """

    _is_async = False

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        options, inner = self.coalesce.options(), self._inner_for(request)
        body = request.read() if _is_short(request, options) else None
        is_direct = isinstance(inner, httpx.HTTPTransport) and is_unpatched(inner.handle_request, "httpx")

        def send(until: float) -> LiveResponse:
            with _with_extensions(request, until, trace if is_direct else None):
                response = inner.handle_request(request)
            live = LiveResponse(_head(response), response, iter(response.stream), response.stream.close)
            live.has_added_credential = _has_added_credential(call, request, live.head)
            return live

        call = self._call(request, body, options, is_direct, send)
        return _response(run_blocking(self.coalesce.exchange(call)), _Stream)

    def close(self) -> None:
        self._inner.close()

    def __enter__(self) -> Transport:
        if self._has_user_transport:  # The internal httpx client is not entered, because httpx allows that only once.
            self._inner.__enter__()
        return self

    def __exit__(self, kind: Any = None, error: Any = None, trace: Any = None) -> None:
        self._inner.__exit__(kind, error, trace)


class AsyncTransport(_Transport[httpx.AsyncBaseTransport], httpx.AsyncBaseTransport):
    """``Transport``, for an ``httpx.AsyncClient``."""

    _is_async = True

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        options, inner = self.coalesce.options(), self._inner_for(request)
        body = await request.aread() if _is_short(request, options) else None
        is_direct = isinstance(inner, httpx.AsyncHTTPTransport) and is_unpatched(inner.handle_async_request, "httpx")

        async def send(until: float) -> LiveResponse:
            with _with_extensions(request, until, trace_async if is_direct else None):
                response = await inner.handle_async_request(request)
            live = AsyncLiveResponse(_head(response), response, response.stream.__aiter__(), response.stream.aclose)
            live.has_added_credential = _has_added_credential(call, request, live.head)
            return live

        call = self._call(request, body, options, is_direct, send)
        return _response(await self.coalesce.exchange(call), _AsyncStream)

    async def aclose(self) -> None:
        await self._inner.aclose()

    async def __aenter__(self) -> AsyncTransport:
        if self._has_user_transport:
            await self._inner.__aenter__()
        return self

    async def __aexit__(self, kind: Any = None, error: Any = None, trace: Any = None) -> None:
        await self._inner.__aexit__(kind, error, trace)


class _Stream(httpx.SyncByteStream):
    """The remaining body of a response, for its caller."""

    def __init__(self, live: LiveResponse) -> None:
        self._live = live

    def __iter__(self) -> Iterator[bytes]:
        return self._live.for_caller()

    def close(self) -> None:
        self._live.leave()
        self._live.close()


class _AsyncStream(httpx.AsyncByteStream):
    def __init__(self, live: AsyncLiveResponse) -> None:
        self._live = live

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._live.for_caller_async()

    async def aclose(self) -> None:
        await self._live.discard()


class _RemainingTimeouts(Dict[str, Optional[float]]):
    """The timeouts of a request with a deadline. httpcore reads each timeout when the corresponding phase (such as
    connect or read) starts, so ``get`` limits the timeout to the time that remains then.
    """

    def __init__(self, own: Dict[str, Optional[float]], until: float) -> None:
        super().__init__(own)
        self._until = until

    def get(self, name: str, default: Any = None) -> Any:
        own, remaining = super().get(name, default), max(self._until - time.monotonic(), 0.001)
        return remaining if own is None else min(own, remaining)


@contextmanager
def _with_extensions(request: httpx.Request, until: float, tracer: Optional[Callable[..., Any]]) -> Iterator[None]:
    """Adds the deadline and the tracer to the request's extensions while it is sent. The transport keeps its own
    reference to these extensions, so they still apply while the body is read.
    """
    own = request.extensions
    added: Dict[str, Any] = {}
    if until != math.inf:
        added["timeout"] = _RemainingTimeouts(own.get("timeout", {}), until)
    if tracer is not None:
        added["trace"] = partial(tracer, httpcore.ReadTimeout, own.get("trace"))
    request.extensions = {**own, **added} if added else own
    try:
        yield
    finally:
        request.extensions = own


def _has_added_credential(call: Call, sent: httpx.Request, response: ResponseData) -> bool:
    """Returns whether the inner transport added a credential. A transport may send a copy of the request instead of
    changing it. The response's ``Vary`` header is then the only evidence.
    """
    if policy.adds_credential(call.headers, sent.headers.raw):
        return True
    return not call.is_direct and policy.lacks_credential_named_in_vary(call.headers, response.header(b"vary"))


def _is_short(request: httpx.Request, options: Options) -> bool:
    """Returns whether the body is short and rewindable, so that it can be read and compared with other bodies."""
    if "transfer-encoding" in request.headers or _rewind(request) is None:
        return False
    return int(request.headers.get("content-length", 0)) <= options.max_request


def _rewind(request: httpx.Request) -> Optional[Callable[[], object]]:
    """Returns a function that makes the body readable again, or None if that is impossible."""
    stream: Any = request.stream
    files = [getattr(field, "file", b"") for field in getattr(stream, "fields", ())]  # A form rewinds its files itself.
    content: Any = getattr(stream, "_stream", b"")  # This is the caller's content.
    if not all(isinstance(each, (str, bytes, list, tuple)) or _is_seekable(each) for each in (*files, content)):
        return None
    if _is_seekable(content):
        return partial(content.seek, content.tell())
    return lambda: None


def _is_seekable(file: Any) -> bool:
    return hasattr(file, "seek") and (not hasattr(file, "seekable") or bool(file.seekable()))


def _is_unsent(error: BaseException) -> bool:
    return isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError))


def _error(name: str, text: str, request: httpx.Request) -> httpx.TransportError:
    kind = getattr(httpx, name, None)
    if not (isinstance(kind, type) and issubclass(kind, httpx.TransportError)):
        kind = httpx.ReadError
    return kind(text, request=request)


def _head(response: httpx.Response) -> ResponseData:
    version = VERSIONS.get(response.extensions.get("http_version", b""), 11)
    reason = response.extensions.get("reason_phrase", b"").decode("latin-1")
    return ResponseData(response.status_code, reason, version, list(response.headers.raw))


def _response(received: Received, stream: Callable[[Any], Any]) -> httpx.Response:
    if isinstance(received, ResponseData):
        head, body = received, httpx.ByteStream(received.body)
    elif received.response is None:  # This caller reads a stream that another caller has requested.
        head, body = received.head, stream(received)
    else:
        response: httpx.Response = received.response
        if not received.can_pass_through:
            response.stream = httpx.ByteStream(received.body) if received.is_whole else stream(received)
        return response
    versions = {number: name for name, number in VERSIONS.items()}
    extensions = {"http_version": versions[head.version], "reason_phrase": head.reason.encode("latin-1")}
    return httpx.Response(head.status, headers=head.headers, stream=body, extensions=extensions)
