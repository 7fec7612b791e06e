"""Finds a database session, connection or cursor among the arguments of a call.

Such an object usually belongs to the caller's request. A generator that continued with it after that request would read
outside its transaction, for example without the tenant that the request has selected, and its items would be cached.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, Callable

from .._values.attributes import stored_attributes
from .._values.sizes import ATOMS

DEPTH = 2
"""The levels of attributes that are searched, as in ``self.repository.session``."""
INTERFACES = (("commit", "rollback"), ("fetchone",), ("is_in_transaction",), ("abort_transaction", "end_session"))
"""The methods of a connection or session of the DB-API or an ORM, a cursor, asyncpg's connection and PyMongo's session.
Engines and pools have none of them. A deployment may have only ``rollback``, and a Kafka producer only
``abort_transaction``.
"""


def receives_session(fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    if isinstance(fn, partial):
        return receives_session(fn.func, (*fn.args, *args), {**fn.keywords, **kwargs})
    return _has_session((getattr(fn, "__self__", None), *args, *kwargs.values()), DEPTH)


def _has_session(values: Iterable[Any], depth: int) -> bool:
    for value in values:
        kind = type(value)
        if kind in ATOMS:
            continue
        if any(_implements(kind, methods) for methods in INTERFACES):
            return True
        if depth and _has_session(stored_attributes(value).values(), depth - 1):
            return True
    return False


def _implements(kind: type, methods: tuple[str, ...]) -> bool:
    return all(callable(getattr(kind, method, None)) for method in methods)
