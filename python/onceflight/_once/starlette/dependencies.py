"""Finds the user and the checks among the dependencies of a FastAPI endpoint.

FastAPI runs all dependencies in their declared order before ``@once`` claims anything, so they decide who may receive a
replay. They also run before the lock is held. Any dependency other than the user and the session counts as a *check*,
because it may have found an order unpaid that the lock's holder was about to pay.
"""

from __future__ import annotations

import inspect
from inspect import Parameter, Signature
from typing import Any, Callable, ForwardRef, Iterator, NamedTuple, Optional, Tuple

from fastapi import params
from starlette.requests import Request
from typing_extensions import Annotated, get_args, get_origin

from ..._common import clock
from ..._common.signatures import signature_of
from ..._http.rules import OFF, requirement_of
from ..policy import Policy
from .endpoint import BEFORE_CHECKS, CHECKED_AT, is_session_type
from .requests import capture

USERS = ("current_user", "user")
"""The usual names of the parameter that a dependency fills with the user."""
SESSIONS = ("session", "db")
"""The names by which a session is recognised if its parameter has no annotation."""


class Dependency(NamedTuple):
    name: str
    kind: Any
    """The annotation without ``Annotated``, or None if it is missing or undefined."""

    @property
    def is_session(self) -> bool:
        return is_session_type(self.kind) if self.kind is not None else self.name in SESSIONS


def user_of(view: Callable[..., Any]) -> Optional[str]:
    """Returns the parameter with the user. Only a dependency counts, because a client could set a query parameter to
    any user.
    """
    names = {dependency.name for dependency in _dependencies(view)}
    return next((name for name in USERS if name in names), None)


def with_hook(view: Callable[..., Any], policy: Policy, signature: Signature, user: Optional[str]) -> Signature:
    """Inserts a dependency that runs just before the endpoint's first check. All parameters keep their order."""
    dependencies = list(_dependencies(view))
    session = next((dependency.name for dependency in dependencies if dependency.is_session), None)
    checks = [dependency.name for dependency in dependencies if dependency.name not in (user, session)]
    if not checks:
        return signature

    async def before_checks(request: Request) -> None:
        request.scope[CHECKED_AT] = clock.now()
        if requirement_of(request.method) != OFF:
            await capture(request, policy)

    hook = Parameter(BEFORE_CHECKS, Parameter.KEYWORD_ONLY, default=params.Depends(before_checks))
    parameters = list(signature.parameters.values())
    index = list(signature.parameters).index(checks[0])
    return signature.replace(parameters=[*parameters[:index], hook, *map(_keyword_only, parameters[index:])])


def _keyword_only(parameter: Parameter) -> Parameter:
    return parameter if parameter.kind is Parameter.VAR_KEYWORD else parameter.replace(kind=Parameter.KEYWORD_ONLY)


def _dependencies(view: Callable[..., Any]) -> Iterator[Dependency]:
    for parameter in signature_of(view).parameters.values():
        kind, *metadata = _annotation(view, parameter)
        if any(isinstance(marker, params.Depends) for marker in (*metadata, parameter.default)):
            yield Dependency(parameter.name, None if isinstance(kind, ForwardRef) else kind)


def _annotation(call: Callable[..., Any], parameter: Parameter) -> Tuple[Any, ...]:
    """Returns the parameter's type, followed by its ``Annotated`` metadata."""
    hint = parameter.annotation
    if isinstance(hint, str):
        module = inspect.getmodule(call)
        try:
            hint = eval(hint, getattr(inspect.unwrap(call), "__globals__", vars(module) if module else {}))
        except Exception:  # The name is defined later, or only for type checkers.
            return (None,)
    hint = getattr(hint, "__value__", hint)  # This unwraps the alias that a ``type`` statement creates.
    return get_args(hint) if get_origin(hint) is Annotated else (None if hint is Parameter.empty else hint,)
