"""The users of Django, as its sessions have them."""

from __future__ import annotations

import sys
from typing import Any, Dict, Union


class DetachedSession(Dict[str, Any]):
    """A session that was read. Django would give it a new name, or end it, if an earlier ``SECRET_KEY`` has signed it.
    Only the application can tell the browser about that."""

    def cycle_key(self) -> None:
        pass

    def flush(self) -> None:
        self.clear()


def caller(request: Any) -> str:
    """What identifies the user of a request. Empty: nobody is logged in."""
    from django.contrib.auth import get_user
    from django.contrib.sessions.middleware import SessionMiddleware

    SessionMiddleware(lambda request: None).process_request(request)
    request.session = DetachedSession(request.session.items())
    user = get_user(request)
    return f"pk {user.pk}" if user.is_authenticated else ""


def has_users() -> bool:
    """Whether this program has Django's users."""
    return "django.contrib.auth.models" in sys.modules


def known(user: Union[str, int]) -> str:
    """What identifies the user with this name, or else with this number."""
    from django.contrib.auth import get_user_model

    model: Any = get_user_model()
    if isinstance(user, str):
        if user.startswith("pk "):
            return user
        found = model._default_manager.filter(**{model.USERNAME_FIELD: user}).first()
        if found is not None:
            return f"pk {found.pk}"
    return f"pk {user}"
