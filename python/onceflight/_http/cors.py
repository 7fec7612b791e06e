"""CORS headers for responses that the application didn't generate for this request.

The application owns the CORS policy. A rejection has no CORS headers from the application, and the same is true of a
response that is replayed to a different origin. For these responses, this module learns the policy by sending the
application a preflight request, as a browser would.

Some frameworks call a view for any method, so an application without CORS support could mistake a preflight for a real
request, and place an order. A preflight for a view is therefore sent only after the application has been seen to emit
CORS headers.
"""

from __future__ import annotations

from typing import Awaitable, Callable, List, NamedTuple, Optional, Tuple

from .._common.header_fields import members
from .rules import KEYS, Answer, Field, Headers

ORIGIN = "access-control-allow-origin"
ALLOWED = "access-control-allow-headers"
GRANTS = (ORIGIN, "access-control-allow-credentials", "access-control-expose-headers")
REQUEST_METHOD = "access-control-request-method"
REQUEST_HEADERS = "access-control-request-headers"
PORTS = {"http": ":80", "https": ":443"}

OMITTED_HEADERS = frozenset(
    [
        "authorization",
        "cookie",
        "content-type",
        "content-length",
        "content-encoding",
        "transfer-encoding",
        "origin",
        *KEYS,
    ]
)
"""The headers that browsers omit from a preflight request."""


class Preflight(NamedTuple):
    """A preflight request to the application."""

    headers: Headers
    """The preflight's own headers. It also gets all headers of the original request except ``OMITTED_HEADERS``."""
    is_server_wide: bool = False
    """Whether the request is ``OPTIONS *``, which reaches no view."""


SendPreflight = Callable[[Preflight], Awaitable[Answer]]
FAILED_PREFLIGHT = Answer(500, [], b"")
"""The result of a preflight request that raised an exception."""


def split(requested: str) -> Tuple[str, List[str]]:
    """Splits ``Access-Control-Request-Headers`` into the application's headers and the idempotency key headers."""
    names = members(requested)
    keys = [name for name in names if name.lower() in KEYS]
    return ",".join(name for name in names if name not in keys), keys


class Cors:
    def __init__(self) -> None:
        self._supports_cors: Optional[bool] = None  # Whether the application emits CORS headers, or None if unknown.

    def learn(self, headers: Headers) -> None:
        """Notes whether a response from the application has CORS headers."""
        self._supports_cors = _has_cors_headers(headers) or self._supports_cors

    def allow(self, keys: List[str], answer: Answer) -> Answer:
        """Allows the idempotency key headers in a preflight response, if the application has allowed the request."""
        self.learn(answer.headers)
        if not keys or not _grants(answer):
            return answer
        allowed = [value for name, value in answer.headers if name.lower() == ALLOWED and value]
        headers = [pair for pair in answer.headers if pair[0].lower() != ALLOWED]
        return answer._replace(headers=[*headers, ("Access-Control-Allow-Headers", ", ".join([*allowed, *keys]))])

    async def readable(self, method: str, field: Field, answer: Answer, send: SendPreflight) -> Answer:
        """Adds the CORS headers that let the requesting origin read a response, if the application allows that."""
        origin = field("origin")
        if origin is None or method == "OPTIONS" or _is_same_origin(origin, field):
            return answer
        self.learn(answer.headers)
        # The C library has already removed headers that were meant for another origin.
        if _has_cors_headers(answer.headers):
            return answer
        preflight = [("origin", origin), (REQUEST_METHOD, method)]
        if self._supports_cors is None:
            reply = await send(Preflight(preflight, is_server_wide=True))
            # Even a 404 shows whether the application supports CORS.
            self._supports_cors = _has_cors_headers(reply.headers)
        if not self._supports_cors:
            return answer
        sent = [name for name in ("authorization", "content-type") if field(name) is not None]
        reply = await send(Preflight([*preflight, (REQUEST_HEADERS, ",".join(sent))] if sent else preflight))
        return granted(answer, reply.headers) if _grants(reply) else answer


def granted(answer: Answer, reply: Headers) -> Answer:
    """Copies CORS headers into ``answer`` from ``reply``, which the application generated for the same origin."""
    if _has_cors_headers(answer.headers) or not _has_cors_headers(reply):
        return answer
    grants = [pair for pair in reply if pair[0].lower() in GRANTS]
    return answer._replace(headers=[*answer.headers, *grants, ("Vary", "Origin")])


def _has_cors_headers(headers: Headers) -> bool:
    return any(name.lower() == ORIGIN for name, _ in headers)


def _grants(reply: Answer) -> bool:
    """Returns whether a preflight response allows the request."""
    return 200 <= reply.code < 300 and _has_cors_headers(reply.headers)


def _is_same_origin(origin: str, field: Field) -> bool:
    """Returns whether the request is same-origin, and so needs no CORS headers."""
    if field("sec-fetch-site") == "same-origin":  # A server behind a proxy may not know its own host name.
        return True
    scheme, _, host = origin.lower().partition("://")
    port, own_host = PORTS.get(scheme, ""), (field("x-forwarded-host") or field("host") or "").lower()
    return host == (own_host[: -len(port)] if port and own_host.endswith(port) else own_host)
