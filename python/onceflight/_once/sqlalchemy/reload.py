"""Reloads the objects that a session loaded before its request acquired a lock.

The previous holder of the lock may have changed those rows, and the session would otherwise keep returning the old
values.
"""

from __future__ import annotations

from sqlalchemy import inspect
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Session


def reload_objects(session: Session) -> None:
    """Reloads the objects instead of expiring them, because an ``AsyncSession`` can't load an expired attribute.
    Pending changes are preserved.
    """
    with session.no_autoflush:
        for instance in list(session.identity_map.values()):
            state = inspect(instance)
            if names := state.unmodified.intersection(state.dict):
                try:
                    session.refresh(instance, names)
                except InvalidRequestError:
                    # The row was deleted. An expired object raises when it is used, and get() returns None.
                    session.expire(instance)
