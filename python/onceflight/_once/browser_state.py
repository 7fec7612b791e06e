"""Repeats a view's changes to cookies and to a cookie's session, so that a replay doesn't leave a paid cart full.

The C library replays ``Set-Cookie`` only to exactly the first request's cookies, but a load balancer may renew its
cookie while the waiting page polls. A session middleware may also write its cookie after the response is recorded.

Each change is therefore stored in a header that is never sent, after a digest of the state that it replaces and a
space. A retry receives the change only if it still has that state, so that an old response can't empty a new cart.
"""

from __future__ import annotations

import json
from typing import Any, List, MutableMapping, Tuple

from .._http.rules import Headers
from .readers import Reader

COOKIE = "onceflight-cookie"
"""The stored header with the value of one ``Set-Cookie``."""
SESSION = "onceflight-session"
"""The stored header with a JSON object, which has the session's ``changed`` entries and its ``removed`` names."""


def to_store(reader: Reader, response: Headers) -> Headers:
    lines = [value.strip() for name, value in response if name.lower() == "set-cookie"]
    headers = [(COOKIE, f"{reader.digest_of_state(line)} {line}") for line in lines]
    if reader.needs_session_changes(response):
        initial, final = reader.session_before_and_after()
        changed = {name: value for name, value in final.items() if (name, value) not in initial.items()}
        removed = [name for name in initial if name not in final]
        if changed or removed:
            headers.append(
                (SESSION, f"{reader.digest_of_state()} {json.dumps({'changed': changed, 'removed': removed})}")
            )
    return headers


def withheld_cookies(reader: Reader, replay: Headers) -> Headers:
    """Returns the ``Set-Cookie`` headers that the C library has omitted from a replay, and that still apply."""
    if any(name.lower() == "set-cookie" for name, _ in replay):
        return []
    stored = _entries(replay, COOKIE)
    return [("Set-Cookie", line) for digest, line in stored if digest == reader.digest_of_state(line)]


def session_changes(reader: Reader, replay: Headers) -> str:
    """Returns the argument for `change_session`, which is empty if no change applies."""
    return "".join(changes for digest, changes in _entries(replay, SESSION) if digest == reader.digest_of_state())


def change_session(session: MutableMapping[str, Any], changes: str) -> None:
    decoded = json.loads(changes)
    session.update(decoded["changed"])
    for name in decoded["removed"]:
        session.pop(name, None)


def _entries(headers: Headers, header: str) -> List[Tuple[str, str]]:
    return [value.partition(" ")[::2] for name, value in headers if name.lower() == header]
