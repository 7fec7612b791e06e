"""Copies results for followers if the leader may mutate them.

Web frameworks modify a response after the view returns, for example to add a session cookie, set the length or compress
the body. Each caller therefore gets its own copy, which is made before the framework modifies the response. With
``copy=True``, a result of any type is copied.
"""

from __future__ import annotations

import copy
import functools
from typing import Any, Callable, Hashable, Optional, Tuple, cast

Copier = Callable[[Any], Any]

RESPONSES = (  # They are matched by name, because the frameworks may not be installed.
    ("werkzeug.sansio.response", "Response"),  # Flask uses this class.
    ("werkzeug.wrappers.response", "Response"),
    ("django.http.response", "HttpResponseBase"),
    ("starlette.responses", "Response"),  # FastAPI uses this class.
)
MUTATED = ("headers", "raw_headers", "cookies")


def copier_of(value: Any, copies: bool) -> Optional[Copier]:
    """Returns None if all callers can share the object itself."""
    if copies:
        return copy.deepcopy
    kind = type(value)
    if kind is tuple:  # A Flask view may return a response with its status.
        return _copy_tuple if any(is_response(cast(Hashable, type(item))) for item in value) else None
    return copy_response if is_response(cast(Hashable, kind)) else None


@functools.lru_cache(maxsize=256)
def is_response(kind: Any) -> bool:
    return any((base.__module__, base.__name__) in RESPONSES for base in kind.__mro__)


def is_streamed(response: Any) -> bool:
    """Returns whether the response's body can be read only once."""
    return bool(
        getattr(response, "is_streamed", False)
        or getattr(response, "streaming", False)
        or hasattr(response, "body_iterator")
    )


def copy_response(response: Any) -> Any:
    if is_streamed(response):
        return response  # A streamed response cannot be copied. Followers get `NotKept` instead.
    clone = object.__new__(type(response))
    for name, item in vars(response).items():
        if name in MUTATED:
            item = copy.deepcopy(item)
        elif type(item) in (list, dict, set):
            item = copy.copy(item)
        clone.__dict__[name] = item
    if "raw_headers" in clone.__dict__:  # This is a Starlette response.
        clone.__dict__.pop("_headers", None)  # `_headers` is a view of the original response's headers.
        clone.background = None  # The background task must run only once.
    return clone


def _copy_tuple(items: Tuple[Any, ...]) -> Tuple[Any, ...]:
    return tuple(copy_response(item) if is_response(cast(Hashable, type(item))) else item for item in items)
