"""`httpx <https://www.python-httpx.org>`_ clients that coalesce identical requests and retry idempotent operations.

client = Client()  # in place of httpx.Client; AsyncClient in place of httpx.AsyncClient
client.post(url, json=payment, headers={"Idempotency-Key": "order-7/payment"})

``onceflight.client`` has the rules and the options.
"""

from __future__ import annotations

from typing import Any, cast

import httpcore
import httpx

from ._client_httpx import (
    AsyncStreamBase,
    AsyncTransportBase,
    ClientBase,
    Library,
    StreamBase,
    TransportBase,
    caller_streams,
)
from .client import Coalesce, Options  # noqa: F401 - programs import these from here too

__all__ = ["AsyncClient", "AsyncTransport", "Client", "Transport"]


class Client(ClientBase, httpx.Client):
    """Takes all arguments of ``httpx.Client``."""

    def send(self, request: httpx.Request, *, stream: bool = False, **arguments: Any) -> httpx.Response:
        token = caller_streams.set(stream)
        try:
            return super().send(request, stream=stream, **arguments)
        finally:
            caller_streams.reset(token)

    def _transport_for_url(self, url: httpx.URL) -> httpx.BaseTransport:
        """Returns the coalescing transport during ``send``, and httpx's own transport at any other time."""
        default = super()._transport_for_url(url)
        if caller_streams.get() is None:
            return default
        return Transport(self.coalesce, default, _client_id=self._client_id)


class AsyncClient(ClientBase, httpx.AsyncClient):
    """Takes all arguments of ``httpx.AsyncClient``."""

    async def send(self, request: httpx.Request, *, stream: bool = False, **arguments: Any) -> httpx.Response:
        token = caller_streams.set(stream)
        try:
            return await super().send(request, stream=stream, **arguments)
        finally:
            caller_streams.reset(token)

    def _transport_for_url(self, url: httpx.URL) -> httpx.AsyncBaseTransport:
        default = super()._transport_for_url(url)
        if caller_streams.get() is None:
            return default
        return AsyncTransport(self.coalesce, default, _client_id=self._client_id)


class _Stream(StreamBase, httpx.SyncByteStream):
    pass


class _AsyncStream(AsyncStreamBase, httpx.AsyncByteStream):
    pass


class Transport(TransportBase[httpx.BaseTransport], httpx.BaseTransport):
    """A transport for an ``httpx.Client``. It sends requests through ``transport``. If that argument is omitted, it
    uses httpx's own transport with ``settings`` such as ``verify``, ``http2`` or ``proxy``, and with the proxies of the
    environment.
    """

    _httpx_library = Library(httpx, httpcore, _Stream)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        return cast(httpx.Response, self._coalesce_request(request))


class AsyncTransport(AsyncTransportBase[httpx.AsyncBaseTransport], httpx.AsyncBaseTransport):
    """``Transport``, for an ``httpx.AsyncClient``."""

    _httpx_library = Library(httpx, httpcore, _AsyncStream)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        return cast(httpx.Response, await self._coalesce_request(request))
