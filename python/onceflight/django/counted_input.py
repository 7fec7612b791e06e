"""Counts the body of each WSGI request.

The stream is remembered, because a middleware may replace ``wsgi.input``. It gets no entry of its own in the environ,
which is ``request.META``, because applications serialize the entries that they don't know.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Dict, Optional, Tuple

from django.core.signals import request_finished, request_started
from django.dispatch import receiver
from django.http import HttpRequest

from .._once.wsgi_input import CountedInput, start_counting

_current: ContextVar[Tuple[object, Optional[CountedInput]]] = ContextVar("onceflight_input", default=(None, None))
"""The environ and the stream of the running request."""


def counted_input(request: HttpRequest) -> Optional[CountedInput]:
    """Returns the stream that counts the request's body, if there is one."""
    environ, stream = _current.get()
    # A middleware may have moved the request to another thread, or handled another request within it.
    if environ is not getattr(request, "environ", request.META):
        stream = request.META.get("wsgi.input")
    return stream if isinstance(stream, CountedInput) else None


@receiver(request_started)
def _count_body(environ: Optional[Dict[str, Any]] = None, **_: Any) -> None:
    """An ASGI request has no environ. Django receives its whole body before any middleware runs."""
    if environ is not None:
        _current.set((environ, start_counting(environ)))


@receiver(request_finished)
def _forget_body(**_: Any) -> None:
    """An idle thread would otherwise keep the body's temporary file."""
    _current.set((None, None))
