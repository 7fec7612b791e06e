"""Identifies Django's users from their sessions, for a middleware that wraps Django."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any, Dict, MutableMapping, NamedTuple, Optional, Union

RECORD_PATH = "onceflight.record_path"
"""The entry of a WSGI environ that replaces the request's path in the name of its record."""


class DetachedSession(Dict[str, Any]):
    """A detached copy of a session. Django's ``get_user`` rotates or flushes a session that was signed with an earlier
    ``SECRET_KEY``. That must not happen to the real session here, because only the application can send the new cookie
    to the browser.
    """

    def cycle_key(self) -> None:
        pass

    def flush(self) -> None:
        self.clear()


class SessionUser(NamedTuple):
    identity: str
    username: str


def caller(request: Any) -> Optional[SessionUser]:
    """Returns the request's user, or None if the request is anonymous."""
    from django.contrib.auth import get_user
    from django.contrib.sessions.middleware import SessionMiddleware

    # These queries are outside Django's request, at whose start and end it checks its connections. Under ASGI, they
    # also run on a thread that no request uses.
    _close_old_connections()
    try:
        SessionMiddleware(lambda request: None).process_request(request)
        request.session = DetachedSession(request.session.items())
        user = get_user(request)
        return SessionUser(f"pk {user.pk}", str(user.get_username())) if user.is_authenticated else None
    finally:
        _close_old_connections()


def wsgi_caller(environ: MutableMapping[str, Any]) -> Optional[SessionUser]:
    """Returns the `caller` of a WSGI request, and sets its RECORD_PATH."""
    from django.core.handlers.wsgi import WSGIRequest

    # Django decodes the path in place, and the application would decode it a second time.
    decoded = dict(environ)
    request = WSGIRequest(decoded)
    # A record is named by the decoded path, which also includes FORCE_SCRIPT_NAME. A path outside Latin-1 keeps the
    # server's spelling.
    with suppress(UnicodeEncodeError):
        environ[RECORD_PATH] = (decoded["SCRIPT_NAME"] + decoded["PATH_INFO"]).encode("latin-1")
    return caller(request)


def _close_old_connections() -> None:
    from django.db import connections

    for connection in connections.all():
        # Django would close a connection that is in a transaction, such as that of a test.
        if not connection.in_atomic_block:
            connection.close_if_unusable_or_obsolete()


def has_users() -> bool:
    """Returns whether this program uses Django's authentication."""
    return "django.contrib.auth.models" in sys.modules


def known(user: Union[str, int]) -> str:
    """Returns the identity of the user with this username, or else with this primary key."""
    from django.contrib.auth import get_user_model

    model: Any = get_user_model()
    if isinstance(user, str):
        if user.startswith("pk "):
            return user
        found = model._default_manager.filter(**{model.USERNAME_FIELD: user}).first()
        if found is not None:
            return f"pk {found.pk}"
    return f"pk {user}"
