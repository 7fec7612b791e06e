"""Identifies Django's users from their sessions, for a middleware that wraps Django."""

from __future__ import annotations

import sys
from typing import Any, Dict, Union


class DetachedSession(Dict[str, Any]):
    """A detached copy of a session. Django's ``get_user`` rotates or flushes a session that was signed with an earlier
    ``SECRET_KEY``. That must not happen to the real session here, because only the application can send the new cookie
    to the browser.
    """

    def cycle_key(self) -> None:
        pass

    def flush(self) -> None:
        self.clear()


def caller(request: Any) -> str:
    """Returns the identity of the request's user, or an empty string if the request is anonymous."""
    from django.contrib.auth import get_user
    from django.contrib.sessions.middleware import SessionMiddleware

    SessionMiddleware(lambda request: None).process_request(request)
    request.session = DetachedSession(request.session.items())
    user = get_user(request)
    return f"pk {user.pk}" if user.is_authenticated else ""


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
