"""Detects application code that runs after the middleware and before a view authenticates.

Such a hook can change who is authenticated without leaving a trace on the request. For example, a ``dispatch`` that
selects a tenant's database makes the tokens of all other tenants invalid.
"""

from __future__ import annotations

from inspect import getattr_static
from typing import Any, Callable, Iterator, List

from django.conf import settings
from django.utils.module_loading import import_string

from .apps import MIDDLEWARE

HOOKS = (
    "setup",
    "dispatch",
    "initialize_request",
    "get_parser_context",
    "get_parsers",
    "parser_classes",
    "get_authenticators",
    "authentication_classes",
    "get_content_negotiator",
    "default_response_headers",
    "allowed_methods",
    "initial",
    "get_format_suffix",
    "perform_content_negotiation",
    "get_renderers",
    "select_renderer",
    "determine_version",
    "perform_authentication",
)
"""The methods and properties that REST framework calls up to the authentication, on a view and its POLICY_CLASSES."""
POLICY_CLASSES = ("content_negotiation_class", "versioning_class")
FRAMEWORKS = ("django", "rest_framework", "onceflight")


def has_custom_hooks(view: Callable[..., Any], api_view: Any) -> bool:
    """Returns whether the view has a decorator, an overridden hook or a later middleware from outside FRAMEWORKS."""
    pending: List[Any] = [view, *_overridden_hooks(api_view), *_later_view_hooks()]
    visited = set()
    while pending:
        function = pending.pop()
        if id(function) in visited:
            continue
        visited.add(id(function))
        # A decorator copies the `__module__` of the function that it wraps, but not its globals.
        if not _is_framework(getattr(function, "__globals__", {}).get("__name__", "")):
            return True
        pending.extend(_enclosed_functions(function))
    return False


def _overridden_hooks(api_view: Any) -> Iterator[Any]:
    """Omits the frameworks' own classes, because error trackers and tracers patch those for all views."""
    classes = [type(api_view), *(getattr_static(api_view, name, None) for name in POLICY_CLASSES)]
    bases = [base for owner in classes for base in getattr(owner, "__mro__", ())]
    # The instance has the arguments of `as_view`, which may replace a method too.
    for owner in api_view, *(base for base in bases if not _is_framework(base.__module__)):
        for name, hook in vars(owner).items():
            if name in HOOKS and (callable(hook) or hasattr(hook, "__get__")):
                yield hook


def _later_view_hooks() -> Iterator[Any]:
    order = list(settings.MIDDLEWARE)
    later = order[order.index(MIDDLEWARE) + 1 :] if MIDDLEWARE in order else []
    for middleware in map(import_string, later):
        if hasattr(middleware, "process_view"):
            yield middleware.process_view


def _enclosed_functions(function: Any) -> Iterator[Any]:
    """Yields what a wrapper may call. The wrapper of ``method_decorator`` has its decorators in a list."""
    for cell in function.__closure__ or ():
        try:
            content = cell.cell_contents
        except ValueError:  # The variable is unbound.
            continue
        values = content if isinstance(content, (list, tuple)) else [content]
        yield from (value for value in values if callable(value) and not isinstance(value, type))


def _is_framework(module: str) -> bool:
    return module.partition(".")[0] in FRAMEWORKS
