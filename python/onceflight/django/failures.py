"""How views say that nothing was ordered, though they answer with status 200 or a redirect: a form comes back with its
errors, or the customer is told of an error by ``messages``.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any, Mapping, Optional

from django.forms import BaseForm
from django.forms.formsets import BaseFormSet
from django.http import HttpRequest

from .decorators import WORK
from .work import DjangoWork


def shows_errors(context: Optional[Mapping[str, Any]]) -> bool:
    """Whether a page shows a form that was sent and found wrong. What nobody has checked yet isn't checked now."""
    for value in (context or {}).values():
        if isinstance(value, BaseForm) and value.is_bound and value._errors:
            return True
        if isinstance(value, BaseFormSet) and value.is_bound:
            if any(value._errors or ()) or value._non_form_errors:
                return True
    return False


def has_error_message(request: HttpRequest) -> bool:
    """Whether the view has left a message of an error for the next page, and none of a success."""
    levels = {message.level for message in getattr(getattr(request, "_messages", None), "_queued_messages", ())}
    return ERROR in levels and SUCCESS not in levels


SUCCESS, ERROR = 25, 40  # of django.contrib.messages, which may not be installed


def watch() -> None:
    """From now on, a view's work knows what the pages are made from that it renders for its request.

    Django has no other place that sees this for ``render()``. Its own test client wraps a template's method, too.
    """
    for engine in "django", "jinja2":
        try:
            template = import_module(f"django.template.backends.{engine}").Template
        except ImportError:
            continue
        if not getattr(template.render, "is_watched", False):
            template.render = _watched(template.render)


def _watched(render: Any) -> Any:
    def watched(self: Any, context: Any = None, request: Optional[HttpRequest] = None) -> Any:
        work: Optional[DjangoWork] = getattr(request, WORK, None)
        if work is not None and request is not None:
            work.shows_errors = work.shows_errors or shows_errors(context)
            work.has_error_message = work.has_error_message or has_error_message(request)
        return render(self, context, request)

    watched.is_watched = True  # type: ignore[attr-defined]
    return watched
