"""What pages of other origins may send and read (CORS).

The application decides it. Only responses that it didn't make for this request need something here: refusals, and
replays of what another origin was answered. Then the application is asked by a preflight request, as browsers ask.

An application without CORS of its own may take that question for an order, since some frameworks call a view by any
method. So only one is asked that has been seen to answer other origins.
"""

from __future__ import annotations

from typing import Awaitable, Callable, List, NamedTuple, Optional, Tuple

from .rules import KEYS, Answer, Field, Headers

ORIGIN = "access-control-allow-origin"
ALLOWED = "access-control-allow-headers"
GRANTS = (ORIGIN, "access-control-allow-credentials", "access-control-expose-headers")
METHOD_ASKED = "access-control-request-method"
HEADERS_ASKED = "access-control-request-headers"
PORTS = {"http": ":80", "https": ":443"}

NOT_ASKED_WITH = frozenset(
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
"""Headers that browsers leave out when they ask about a request."""


class Preflight(NamedTuple):
    """A question to the application."""

    headers: Headers
    """What it has beside those of the request that it is about, apart from ``NOT_ASKED_WITH``."""
    is_of_server: bool = False
    """It is ``OPTIONS *``, which no view has to do with."""


Ask = Callable[[Preflight], Awaitable[Answer]]
NOTHING = Answer(500, [], b"")
"""The answer of an application that fails."""


def split(asked: str) -> Tuple[str, List[str]]:
    """Splits the headers that a page wants to send into the application's and those that have keys."""
    names = [name.strip() for name in asked.split(",")]
    keys = [name for name in names if name.lower() in KEYS]
    return ",".join(name for name in names if name not in keys), keys


class Cors:
    def __init__(self) -> None:
        self._supports_cors: Optional[bool] = None  # by the application; None: nobody has asked

    def learn(self, headers: Headers) -> None:
        """Of a response that the application has made."""
        self._supports_cors = _has_cors_headers(headers) or self._supports_cors

    def allow(self, keys: List[str], answer: Answer) -> Answer:
        """Allows a page to send a key if the application has allowed it the rest."""
        self.learn(answer.headers)
        if not keys or not _grants(answer):
            return answer
        allowed = [value for name, value in answer.headers if name.lower() == ALLOWED and value]
        headers = [pair for pair in answer.headers if pair[0].lower() != ALLOWED]
        return answer._replace(headers=[*headers, ("Access-Control-Allow-Headers", ", ".join([*allowed, *keys]))])

    async def readable(self, method: str, field: Field, answer: Answer, ask: Ask) -> Answer:
        """Makes an answer readable for the page that has asked, if the application allows that."""
        origin = field("origin")
        if origin is None or method == "OPTIONS" or _is_same_origin(origin, field):
            return answer
        self.learn(answer.headers)
        if _has_cors_headers(answer.headers):  # the library has left out what was for another origin
            return answer
        asked = [("origin", origin), (METHOD_ASKED, method)]
        if self._supports_cors is None:
            reply = await ask(Preflight(asked, is_of_server=True))
            self._supports_cors = _has_cors_headers(reply.headers)  # of a 404, too
        if not self._supports_cors:
            return answer
        sent = [name for name in ("authorization", "content-type") if field(name) is not None]
        reply = await ask(Preflight([*asked, (HEADERS_ASKED, ",".join(sent))] if sent else asked))
        return granted(answer, reply.headers) if _grants(reply) else answer


def granted(answer: Answer, reply: Headers) -> Answer:
    """Gives an answer of ours what the application has said to the same page."""
    if _has_cors_headers(answer.headers) or not _has_cors_headers(reply):
        return answer
    grants = [pair for pair in reply if pair[0].lower() in GRANTS]
    return answer._replace(headers=[*answer.headers, *grants, ("Vary", "Origin")])


def _has_cors_headers(headers: Headers) -> bool:
    return any(name.lower() == ORIGIN for name, _ in headers)


def _grants(reply: Answer) -> bool:
    """Whether the answer to a preflight request allows what was asked."""
    return 200 <= reply.code < 300 and _has_cors_headers(reply.headers)


def _is_same_origin(origin: str, field: Field) -> bool:
    """Whether the page is the server's own, which may read every response."""
    if field("sec-fetch-site") == "same-origin":  # a server behind a proxy may not know its own name
        return True
    scheme, _, host = origin.lower().partition("://")
    port, asked = PORTS.get(scheme, ""), (field("x-forwarded-host") or field("host") or "").lower()
    return host == (asked[: -len(port)] if port and asked.endswith(port) else asked)
