"""Reads the settings of Starlette's ``SessionMiddleware``, without importing Starlette."""

from __future__ import annotations

from typing import Any, List, Mapping


def session_settings(scope: Mapping[str, Any], name: str) -> List[Any]:
    """Returns each value that the middleware of the scope's application has for a keyword argument."""
    installed = getattr(scope.get("app"), "user_middleware", ())
    return [middleware.kwargs[name] for middleware in installed if name in getattr(middleware, "kwargs", ())]
