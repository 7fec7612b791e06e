"""What other callers get of a result that the one who made it may change.

Web frameworks write into a response after the view: a session's cookie, the length, a compressed body. So each caller
gets a response of its own, taken before that. ``copy=True`` does the same with any value.
"""

from __future__ import annotations

import copy
import functools
from typing import Any, Callable, Hashable, Optional, Tuple, cast

Copier = Callable[[Any], Any]

RESPONSES = (  # of frameworks that needn't be installed
    ("werkzeug.sansio.response", "Response"),  # Flask's too
    ("werkzeug.wrappers.response", "Response"),
    ("django.http.response", "HttpResponseBase"),
    ("starlette.responses", "Response"),  # FastAPI's too
)
CHANGED = ("headers", "raw_headers", "cookies")


def copier_of(value: Any, copies: bool) -> Optional[Copier]:
    """None: all callers get the object itself."""
    if copies:
        return copy.deepcopy
    kind = type(value)
    if kind is tuple:  # in Flask, of a response and its status
        return _copy_tuple if any(is_response(cast(Hashable, type(item))) for item in value) else None
    return copy_response if is_response(cast(Hashable, kind)) else None


@functools.lru_cache(maxsize=256)
def is_response(kind: Any) -> bool:
    return any((base.__module__, base.__name__) in RESPONSES for base in kind.__mro__)


def is_streamed(response: Any) -> bool:
    """Whether its body can be read only once."""
    return bool(
        getattr(response, "is_streamed", False)
        or getattr(response, "streaming", False)
        or hasattr(response, "body_iterator")
    )


def copy_response(response: Any) -> Any:
    if is_streamed(response):
        return response  # refused where another caller takes it
    made = object.__new__(type(response))
    for name, item in vars(response).items():
        if name in CHANGED:
            item = copy.deepcopy(item)
        elif type(item) in (list, dict, set):
            item = copy.copy(item)
        made.__dict__[name] = item
    if "raw_headers" in made.__dict__:  # Starlette's
        made.__dict__.pop("_headers", None)  # a view of the other's headers
        made.background = None  # is done once
    return made


def _copy_tuple(items: Tuple[Any, ...]) -> Tuple[Any, ...]:
    return tuple(copy_response(item) if is_response(cast(Hashable, type(item))) else item for item in items)
