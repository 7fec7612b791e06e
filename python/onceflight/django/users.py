"""Identifies a Django user."""

from __future__ import annotations

from typing import Any, Optional


def user_id_of(user: Any) -> Optional[str]:
    """Returns the primary key of an authenticated user. A lazy ``request.user`` may query the database."""
    user_id = getattr(user, "pk", None) if getattr(user, "is_authenticated", False) else None
    return None if user_id is None else str(user_id)
