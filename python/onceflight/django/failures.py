"""Detects views that fail but still return status 200 or a redirect. The signs are form errors and error messages."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Mapping, Optional

from django.forms import BaseForm
from django.forms.formsets import BaseFormSet
from django.http import HttpRequest
from django.utils.functional import LazyObject, empty

from .decorators import WORK
from .work import DjangoWork


def shows_errors(context: Optional[Mapping[str, Any]]) -> bool:
    """Returns whether a context contains a bound form that failed validation. It never triggers validation itself."""
    for value in (context or {}).values():
        # `isinstance` would evaluate a lazy value that the template may never use. The view has validated no such form.
        if issubclass(type(value), LazyObject) and value._wrapped is empty:
            continue
        if isinstance(value, BaseForm) and value.is_bound and value._errors:
            return True
        if isinstance(value, BaseFormSet) and value.is_bound:
            if any(value._errors or ()) or value._non_form_errors:
                return True
    return False


def has_error_message(request: HttpRequest) -> bool:
    """Returns whether the view has queued an error message, and no success message."""
    levels = {message.level for message in getattr(getattr(request, "_messages", None), "_queued_messages", ())}
    return ERROR in levels and SUCCESS not in levels


SUCCESS, ERROR = 25, 40  # These are the levels of django.contrib.messages, which may not be installed.


def patch_template_backends() -> None:
    """Patches the template backends so that a request's `Work` sees the context of each template that it renders.

    Django has no other hook that covers ``render()``. Django's own test runner patches a template method in the same
    way.
    """
    for engine in "django", "jinja2":
        try:
            template = import_module(f"django.template.backends.{engine}").Template
        except ImportError:
            continue
        if not getattr(template.render, "detects_errors", False):
            template.render = _with_error_detection(template.render)


def _with_error_detection(render: Any) -> Any:
    def wrapper(self: Any, context: Any = None, request: Optional[HttpRequest] = None) -> Any:
        work: Optional[DjangoWork] = getattr(request, WORK, None)
        if work is not None and request is not None:
            work.shows_errors = work.shows_errors or shows_errors(context)
            work.has_error_message = work.has_error_message or has_error_message(request)
        return render(self, context, request)

    wrapper.detects_errors = True  # type: ignore[attr-defined]
    return wrapper
