"""Restricts access to a stored response when the framework has identified no user.

Such an application may still have a login that onceflight doesn't know about. The response is therefore stored with two
digests of the first request's credentials and session: one from before the view ran, and one from after. A retry gets
the response only if its own digest equals one of the two.

A third digest covers all credential headers, which no response can change. It is separate, because release 0.1.1
computes the other two from only ``Authorization`` and ``X-API-Key``, and has to recognise them.
"""

from __future__ import annotations

import hmac
import json
import re
from functools import cached_property
from typing import Any, Callable, Collection, Dict, List, Mapping, NamedTuple

from .._http.rules import Field, Headers, credential_lines, latin, to_request
from .options import Options

TRANSIENT = frozenset({"_flashes", "_messages", "csrf_token", "_csrftoken", "_fresh", "_permanent"})
"""These session entries of Flask, Django and their extensions change between pages and say nothing about the user."""

_DELETES_COOKIE = re.compile(r";\s*(max-age=(0|-\d+)\s*(;|$)|expires=[^;]*\b1970\b)", re.IGNORECASE)
_HEADERS_PREFIX = "headers:"
_ANY_UUID = b"00000000-0000-4000-8000-000000000000"


class Session(NamedTuple):
    """A framework's session. It is compared by content, because a signed cookie changes with its timestamp."""

    initial: Callable[[], Mapping[str, Any]] = dict
    current: Callable[[], Mapping[str, Any]] = dict
    cookies: Collection[str] = ()
    """The names of the framework's own cookies, which are ignored."""


NO_SESSION = Session()


class Reader:
    """The credentials and the session of one request."""

    def __init__(self, options: Options, header: Field, session: Session) -> None:
        self._options, self._session = options, session
        self._authorization, self._api_key = header("authorization"), header("x-api-key")
        self._credential_lines = credential_lines(header)
        pairs = (part.strip().partition("=") for part in (header("cookie") or "").split(";"))
        self._cookies = {name: value for name, _, value in pairs if name}

    @cached_property
    def initial_digest(self) -> str:
        """The digest of the request as it was received. It is cached, so read it before the view runs."""
        return self._digest(self._cookies, self._session.initial())

    def digests(self, response: Headers) -> List[str]:
        """Returns the digests to store with the response."""
        return [self.initial_digest, self._final_digest(response), self._headers_digest()]

    def matches(self, stored: List[str]) -> bool:
        """Returns whether this request may read a response with these digests. Older responses have only two."""
        has_headers = any(digest.startswith(_HEADERS_PREFIX) for digest in stored)
        return self.initial_digest in stored and (not has_headers or self._headers_digest() in stored)

    def _headers_digest(self) -> str:
        return _HEADERS_PREFIX + self._hash(self._credential_lines)

    def _final_digest(self, response: Headers) -> str:
        """Returns the digest that a retry will have after the client has stored this response's cookies."""
        cookies = dict(self._cookies)
        for cookie in (value for name, value in response if name.lower() == "set-cookie"):
            name, _, value = cookie.partition(";")[0].strip().partition("=")
            if _DELETES_COOKIE.search(cookie):
                cookies.pop(name, None)
            else:
                cookies[name] = value
        return self._digest(cookies, self._session.current())

    def _digest(self, cookies: Dict[str, str], session: Mapping[str, Any]) -> str:
        content = {name: value for name, value in session.items() if name not in TRANSIENT}
        # The round trip turns integer keys into strings, as storing the session would.
        content = json.loads(json.dumps(content, default=str, skipkeys=True))
        parts = [self._authorization or self._cookie_digest(cookies), self._api_key, content]
        return self._hash(json.dumps(parts, sort_keys=True).encode())

    def _hash(self, text: bytes) -> str:
        return hmac.new(self._options.secret or b"", text, "sha256").hexdigest()[:32]

    def _cookie_digest(self, cookies: Dict[str, str]) -> str:
        """Hashes the cookies through the C library, which has the list of analytics cookies to ignore."""
        header = "; ".join(f"{name}={value}" for name, value in cookies.items() if name not in self._session.cookies)
        request = to_request("POST", key=_ANY_UUID, host=b"any", path=b"/", cookie=latin(header) or None)
        return self._options.rules.identify(request).reader
