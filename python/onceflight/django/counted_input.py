"""Counts the body of each WSGI request.

The stream is remembered, because a middleware may replace ``wsgi.input``. It gets no entry of its own in the environ,
which is ``request.META``, because applications serialize the entries that they don't know.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Dict, Optional
from weakref import WeakValueDictionary

from django.core.signals import request_finished, request_started
from django.dispatch import receiver
from django.http import HttpRequest

from .._once.wsgi_input import CountedInput, start_counting


@dataclass
class _Body:
    environ: Dict[str, Any]
    """This reference keeps another environ from getting the same ``id``."""
    stream: CountedInput


_current: ContextVar[Optional[_Body]] = ContextVar("onceflight_input", default=None)
"""This variable keeps the body of the running request alive."""
_bodies: WeakValueDictionary[int, _Body] = WeakValueDictionary()
"""A body is found by the ``id`` of its environ, because a middleware may move the request to another thread."""


def counted_input(request: HttpRequest) -> Optional[CountedInput]:
    """Returns the stream that counts the request's body, if there is one."""
    body = _bodies.get(id(getattr(request, "environ", request.META)))
    # The entry is gone if a middleware has handled another request within this one.
    stream = request.META.get("wsgi.input") if body is None else body.stream
    return stream if isinstance(stream, CountedInput) else None


@receiver(request_started)
def _count_body(environ: Optional[Dict[str, Any]] = None, **_: Any) -> None:
    """An ASGI request has no environ. Django receives its whole body before any middleware runs."""
    if environ is not None and (stream := start_counting(environ)) is not None:
        body = _bodies[id(environ)] = _Body(environ, stream)
        _current.set(body)


@receiver(request_finished)
def _forget_body(**_: Any) -> None:
    """An idle thread would otherwise keep the body's temporary file."""
    _current.set(None)
