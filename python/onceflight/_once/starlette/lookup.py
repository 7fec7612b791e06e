"""Replays a response in FastAPI before the endpoint's own dependencies run.

A dependency such as "this slot is free" would reject the retry of the very request that booked the slot. ``@once``
therefore reorders the endpoint's parameters to: the user, the session, a lookup, and then the rest. FastAPI solves the
route's ``dependencies=`` before any of these parameters. The lookup doesn't claim the key. If the lookup can't run, the
claim in ``endpoint`` still finds the stored response later.
"""

from __future__ import annotations

import inspect
from inspect import Parameter, Signature
from typing import Any, Callable, Dict, Iterator, Mapping, NamedTuple, Optional, Tuple

from anyio import sleep
from fastapi import HTTPException, params
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response
from typing_extensions import Annotated, get_args, get_origin

from ..._http.rules import OFF, Answer, Refused, requirement_of
from ..policy import Policy
from ..sqlalchemy.database import SqlalchemyDatabase
from ..sqlalchemy.work import SessionWork
from .endpoint import CHECKS, LOOKUP, SESSION, database_of, is_session_type, response_of
from .exchange import running_loop
from .middleware import EXCHANGE
from .requests import can_buffer_body, name_request

USERS = ("current_user", "user")
"""The usual names of the parameter that a dependency fills with the user."""
SESSIONS = ("session", "db")
"""The names by which a session is recognised if its parameter has no annotation."""


class Dependency(NamedTuple):
    name: str
    marker: params.Depends
    kind: Any
    """The annotation without ``Annotated``, or None."""

    @property
    def is_session(self) -> bool:
        return is_session_type(self.kind) if self.kind is not None else self.name in SESSIONS


class Replay(HTTPException):
    """Skips the remaining dependencies. It is an ``HTTPException`` because dependencies that translate errors usually
    let those pass."""

    def __init__(self, answer: Answer) -> None:
        super().__init__(200)
        self.answer = answer


def user_of(view: Callable[..., Any]) -> Optional[str]:
    """Returns the parameter with the user. Only a dependency counts, because a client could set a query parameter to
    any user.
    """
    names = {dependency.name for dependency in _dependencies(view)}
    return next((name for name in USERS if name in names), None)


def with_lookup(view: Callable[..., Any], policy: Policy, signature: Signature, user: Optional[str]) -> Signature:
    """Returns the signature that FastAPI should see."""
    dependencies = {dependency.name: dependency for dependency in _dependencies(view)}
    session = next((name for name, dependency in dependencies.items() if dependency.is_session), None)
    before_lookup = [name for name in (user, session) if name is not None and name in dependencies]
    after_lookup = dependencies.keys() - before_lookup

    async def look_up(request: Request) -> None:
        solved = _solved_dependencies()
        if policy.lock is not None and after_lookup:
            request.scope[CHECKS] = None
        if solved is not None and (user is None or user in solved) and _is_outermost(request, view):
            names = {name: value for name, value in request.path_params.items() if name not in after_lookup}
            await _look_up(view, policy, request, {**names, **solved}, solved.get(user or ""))

    added = [Parameter(LOOKUP, Parameter.KEYWORD_ONLY, default=params.Depends(look_up))]
    if session is None and (nested := _nested_session(view)) is not None:
        added.insert(0, Parameter(SESSION, Parameter.KEYWORD_ONLY, default=nested))
    # The ``self`` of a method has to stay first and positional. FastAPI passes all other parameters by name.
    parameters = list(signature.parameters.values())
    positional = [
        each
        for each in parameters[:1]
        if each.name == "self" or each == Parameter(each.name, each.POSITIONAL_OR_KEYWORD)
    ]
    named = {each.name: _keyword_only(each) for each in parameters[len(positional) :]}
    first = [named.pop(name) for name in before_lookup]
    return signature.replace(parameters=[*positional, *first, *added, *named.values()])


async def _look_up(
    view: Callable[..., Any], policy: Policy, request: Request, names: Mapping[str, Any], user: Any
) -> None:
    middleware, exchange = request.scope.get(EXCHANGE, (None, None))
    handlers = request.scope.get("starlette.exception_handlers")
    if exchange is None or handlers is None or requirement_of(request.method) == OFF or not can_buffer_body(request):
        return
    bind, session = database_of(request, names, middleware.db)
    if bind is None or callable(policy.key) or policy.is_repeatable and session is None:
        return
    middleware.warn_if_duplicate_name(view, f"{view.__module__}.{view.__qualname__}", policy)
    route = _if_known(lambda: policy.route(view.__qualname__, names, view.__module__))
    if policy.key is not None and route is None:
        return
    needs_version = CHECKS in request.scope and not callable(policy.lock)
    lock = _if_known(lambda: policy.lock_name(names)) if needs_version else None
    try:
        named = await name_request(middleware.options, request, policy, route, lock, user)
    except Refused:  # The endpoint rejects the invalid key later, after FastAPI has validated the request.
        return
    if route is not None and named.caller.is_weak:
        # Anyone can guess the value of a `key=`, and this caller is not a verified user. A later dependency may be the
        # only permission check, so the response isn't replayed before that dependency has run.
        return
    work = SessionWork(named, policy, SqlalchemyDatabase(bind, running_loop()), session)
    for delay in work.backoff():
        await sleep(delay)
        if not await run_in_threadpool(work.look_up):
            break
    if work.early_response is not None:
        handlers[0].setdefault(Replay, _respond)
        raise Replay(work.early_response)
    if needs_version:
        request.scope[CHECKS] = work.lock_version


async def _respond(request: Request, replay: Replay) -> Response:
    return response_of(replay.answer)


def _if_known(name: Callable[[], Any]) -> Any:
    """Returns None if a template needs a parameter that FastAPI hasn't solved or converted yet."""
    try:
        return name()
    except (TypeError, ValueError, AttributeError):
        return None


def _solved_dependencies() -> Optional[Dict[str, Any]]:
    """Returns the endpoint's parameters that are solved so far, or None if a dependency has failed validation.

    FastAPI skips a dependency whose header is missing, continues with the others, and reports the error at the end.
    If that dependency checks permissions, a replay would bypass it. No public API exposes this state, so it is read
    from the frame of FastAPI's solver. Should that solver ever change, the result is None and the lookup is skipped.
    """
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "solve_dependencies":
        frame = frame.f_back
    state = {} if frame is None else frame.f_locals
    return dict(state["values"]) if state.get("errors") == [] and "values" in state else None


def _is_outermost(request: Request, view: Callable[..., Any]) -> bool:
    """Returns False if another decorator wraps ``@once``, because that decorator may be a permission check."""
    return getattr(request.scope.get("endpoint"), "__wrapped__", None) is view


def _keyword_only(parameter: Parameter) -> Parameter:
    return parameter if parameter.kind is Parameter.VAR_KEYWORD else parameter.replace(kind=Parameter.KEYWORD_ONLY)


def _nested_session(call: Callable[..., Any]) -> Optional[params.Depends]:
    """Finds a session that is a parameter of a dependency (such as a repository) rather than of the endpoint. Through
    FastAPI's dependency cache, the lookup gets the same session.
    """
    for dependency in _dependencies(call):
        if dependency.is_session:
            is_shared = dependency.marker.use_cache and dependency.marker.dependency is not None
            return dependency.marker if is_shared else None
        if (found := _nested_session(dependency.marker.dependency or dependency.kind)) is not None:
            return found
    return None


def _dependencies(call: Callable[..., Any]) -> Iterator[Dependency]:
    try:
        parameters = inspect.signature(call).parameters.values()
    except (TypeError, ValueError):  # Some built-in callables have no signature.
        return
    for parameter in parameters:
        kind, *metadata = _annotation(call, parameter)
        markers = [each for each in (*metadata, parameter.default) if isinstance(each, params.Depends)]
        if markers:
            yield Dependency(parameter.name, markers[-1], kind)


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
