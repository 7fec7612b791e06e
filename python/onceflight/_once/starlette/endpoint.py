"""One endpoint at work in Starlette or FastAPI.

``@once`` begins where the framework calls the endpoint: its dependencies are there. ``IdempotencyMiddleware`` ends it
where the response is whole, and before any of it is sent. A request that waits for another one holds no thread.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import warnings
from functools import lru_cache, partial, wraps
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterable, List, Mapping, Optional, Tuple, Union

from sqlalchemy import Connection, Engine, create_engine
from sqlalchemy.orm import Session, scoped_session
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response

from ..._asgi_response import App, Receive, Scope, Send, changed, header_of
from ..._http.pages import Document, Page
from ..._http.rules import ATTEMPT, NOT_EXECUTED, OFF, REQUIRED, VIEW, Answer, Refused, key_of, requirement_of
from ...errors import NothingHappened
from ..application import GUEST, Asked, Caller, Once, caller_of
from ..bodies import Body
from ..forms import FIELD, HAS_KEY, for_one_visitor
from ..sqlalchemy.database import SqlalchemyDatabase
from ..sqlalchemy.session import SessionWork
from ..terms import DECLARED, TERMS, Route, Terms, check_order
from .body import body_of
from .exchange import Exchange, running_loop

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

EXCHANGE = "onceflight.exchange"  # in the scope
REQUEST, KEY = "onceflight_request", "onceflight_key"
"""Parameters that FastAPI fills for us."""

IDENTITIES = ("id", "pk", "identity", "username", "sub", "email", "name")
"""What tells users apart: the first of these that a user has."""


class IdempotencyMiddleware:
    """Has endpoints with ``@once`` run once for each key.

    | option | default |
    |-|-|
    | ``db``: an engine, or its URL, for endpoints that are given no session | the database of the endpoint's session |
    | ``wait``: seconds that a request waits for another with its key | see docs/http.md |
    | ``keep_for``: seconds for which an answer is kept | see docs/http.md |
    | ``page``: what people read who are refused something: a template, or a function of a ``Problem`` | a plain one |
    | ``document``: a function that turns the problem document, a dict, into the JSON that programs get | the document |
    | ``secret``, ``aliases``, ``login_pages``, ``ignore_fields``, ``unique_keys``: see docs/http.md | |
    """

    def __init__(
        self,
        app: App,
        db: Union[Engine, AsyncEngine, str, None] = None,
        *,
        wait: float = VIEW.wait,
        keep_for: float = VIEW.keep,
        page: Optional[Page] = None,
        document: Optional[Document] = None,
        secret: Optional[bytes] = None,
        aliases: Iterable[str] = (),
        login_pages: Optional[Iterable[str]] = None,
        ignore_fields: Iterable[str] = (),
        unique_keys: bool = False,
    ) -> None:
        self.app = app
        self.db = create_engine(db) if isinstance(db, str) else db
        options: Dict[str, Any] = {
            "wait": wait,
            "keep_for": keep_for,
            "page": page,
            "document": document,
            "secret": secret,
            "aliases": aliases,
            "login_pages": login_pages,
            "ignore_fields": ignore_fields,
            "unique_keys": unique_keys,
        }
        self.rules: Callable[[str], Once] = lru_cache(maxsize=None)(lambda dialect: Once(dialect, **options))
        self._is_checked = False
        self._views: Dict[Any, Callable[..., Any]] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or "headers" not in scope:
            return await self.app(scope, receive, send)
        shown: List[bool] = scope.setdefault(HAS_KEY, [])  # which copies of the scope share

        def public(head: Answer) -> Answer:
            head = for_one_visitor(head) if shown else head
            return head.telling() if header_of(scope, ATTEMPT) is None else head

        send = changed(public, send)
        if requirement_of(scope["method"]) == OFF:
            return await self.app(scope, receive, send)
        if not self._is_checked:
            for route in getattr(scope.get("app"), "routes", ()):
                check_order(getattr(route, "endpoint", None))
            self._is_checked = True
        exchange = Exchange(scope, receive, send)
        scope[EXCHANGE] = self, exchange
        try:
            await self.app(scope, exchange.receive, exchange.send)
        except BaseException as error:
            if not await exchange.fail(error):
                raise
        else:
            await exchange.end()

    def warn_of_twins(self, view: Callable[..., Any], name: str, terms: Terms) -> None:
        """All endpoints that one function makes have the same name."""
        if terms.key is None or terms.name is not None or getattr(terms.key, "__closure__", None):
            return
        key = terms.key if isinstance(terms.key, str) else id(getattr(terms.key, "__code__", terms.key))
        if self._views.setdefault((name, key), view) is not view:
            text = f"two endpoints are called {name}, and share their keys, unless @once gives each a name="
            warnings.warn(text, RuntimeWarning, stacklevel=2)


def _database_of(
    request: Request, names: Mapping[str, Any], db: Any
) -> Tuple[Union[Engine, Connection], Optional[Session]]:
    given = [*names.values(), *getattr(request.state, "_state", {}).values()]
    given += [part for value in given for part in getattr(value, "__dict__", {}).values()]  # of a repository
    for value in given:
        if isinstance(value, scoped_session):
            value = value()
        if _is(value, "AsyncSession"):
            value = value.sync_session
        if isinstance(value, Session):
            return value.get_bind(), value
    if db is None:
        raise RuntimeError(
            "onceflight keeps its records in your database. Give the endpoint its session as an argument, or pass"
            " an engine: app.add_middleware(IdempotencyMiddleware, db=engine)"
        )
    return db.sync_engine if _is(db, "AsyncEngine") else db, None


def _is(value: Any, name: str) -> bool:
    """Whether it is of this class of SQLAlchemy's, which needs more packages than synchronous programs have."""
    module = sys.modules.get("sqlalchemy.ext.asyncio")
    return module is not None and isinstance(value, getattr(module, name))


def decorate(
    view: Callable[..., Any], terms: Terms, signature: inspect.Signature, user: Optional[str] = None
) -> Callable[..., Any]:
    """What ``@once`` makes of an endpoint. ``signature``: what the framework is to call it with."""
    if inspect.isgeneratorfunction(view) or inspect.isasyncgenfunction(view):
        raise TypeError(f"@once can't stand above {view.__qualname__}, which yields: return a StreamingResponse")
    variable = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    needed = [name for name, it in signature.parameters.items() if name != KEY and it.kind not in variable]

    @wraps(view)
    def run(*arguments: Any, **names: Any) -> Any:
        request = names.pop(REQUEST, None)
        names.pop(KEY, None)
        bound = signature.bind_partial(*arguments, **names).arguments
        if request is not None:  # FastAPI gives it to one parameter alone, which is ours, and not to the endpoint's own
            own = {name: request for name in needed if name not in bound}
            names, bound = {**names, **own}, {**bound, **own}
        request = request or next((value for value in bound.values() if isinstance(value, Request)), None)
        if request is None or "app" not in request.scope:  # a test calls it by itself
            return view(*arguments, **names)
        caller = bound.get(user) if user else None
        return _run(view, terms, request, {**request.path_params, **bound}, caller, partial(view, *arguments, **names))

    request = inspect.Parameter(REQUEST, inspect.Parameter.KEYWORD_ONLY, annotation=Request)
    setattr(run, "__signature__", with_parameter(signature, request))  # noqa: B010
    setattr(run, TERMS, terms)
    setattr(view, DECLARED, True)
    return _coroutine_function(run)


def _coroutine_function(function: Callable[..., Any]) -> Callable[..., Any]:
    """Frameworks are to await what it returns."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(function)
    setattr(function, "_is_coroutine", getattr(asyncio.coroutines, "_is_coroutine"))  # noqa: B009, B010
    return function


async def _run(
    view: Callable[..., Any],
    terms: Terms,
    request: Request,
    names: Mapping[str, Any],
    user: Any,
    call: Callable[[], Any],
) -> Any:
    middleware, exchange = request.scope.get(EXCHANGE, (None, None))
    is_async = inspect.iscoroutinefunction(view)
    if requirement_of(request.method) == OFF or exchange is not None and exchange.is_at_work:
        return await (call() if is_async else run_in_threadpool(call))
    if exchange is None:
        raise RuntimeError("@once needs the middleware: app.add_middleware(IdempotencyMiddleware)")
    middleware.warn_of_twins(view, f"{view.__module__}.{view.__qualname__}", terms)
    bind, session = _database_of(request, names, middleware.db)
    once = middleware.rules(bind.dialect.name)
    try:
        asked = await _ask(once, terms, terms.route(view.__qualname__, names, view.__module__), request, user)
    except Refused as refused:
        return _response(refused.answer)
    work = SessionWork(once, asked, SqlalchemyDatabase(bind, running_loop()), session, terms)
    try:
        returned = await exchange.run(work, call, is_async=is_async)
    except NothingHappened as error:
        # Anything else would get the status of a success.
        return error.response if isinstance(error.response, Response) else _response(work.refuse(NOT_EXECUTED))
    return returned if work.refusal is None else _response(work.refusal)


def with_parameter(signature: inspect.Signature, parameter: inspect.Parameter) -> inspect.Signature:
    """``**names`` stays last."""
    parameters = list(signature.parameters.values())
    place = len(parameters) - any(it.kind is inspect.Parameter.VAR_KEYWORD for it in parameters)
    return signature.replace(parameters=[*parameters[:place], parameter, *parameters[place:]])


def _caller(request: Request, user: Any) -> Caller:
    """Who a dependency has found; or the user of an authentication middleware; or a guest by the session."""
    if user is None and "user" in request.scope and request.user.is_authenticated:
        user = request.user
    session = request.session.get(GUEST, "") if "session" in request.scope else ""
    authorization = (header_of(request.scope, "authorization") or "").encode("latin-1")
    return caller_of(user=None if user is None else _identity(user), session=session, authorization=authorization)


def _identity(user: Any) -> str:
    if isinstance(user, (str, int)):
        return str(user)
    for name in IDENTITIES:
        try:
            value = user.get(name) if isinstance(user, dict) else getattr(user, name, None)
        except NotImplementedError:  # Starlette's users needn't have an identity
            continue
        if value not in (None, ""):
            return f"{name} {value}"
    raise TypeError(f"@once can't tell {type(user).__qualname__} from others: it has none of {', '.join(IDENTITIES)}")


async def _ask(once: Once, terms: Terms, route: Optional[Route], request: Request, user: Any) -> Asked:
    """Which record a request is about. Raises Refused."""
    key, body, header = None, Body(), partial(header_of, request.scope)
    if route is None:
        body = await body_of(request)
        key = key_of(header) or body.fields.get(FIELD, key_of(header))
        once.rules.check(REQUIRED, request.method, key, str(len(body.payload)), header)
    return once.ask(
        request.method,
        request.scope["path"],
        caller=_caller(request, user),
        field=header,
        key=key,
        route=route,
        body=body,
        query=request.scope["query_string"].decode("latin-1"),
        scheme=request.url.scheme,
        host=request.headers.get("host", ""),
        only_database=terms.only_database,
    )


def _response(answer: Answer) -> Response:
    response = Response(answer.body, answer.code)
    kept = [pair for pair in answer.headers if pair[0].lower() != "content-length"]
    raw = [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in kept]
    response.raw_headers = [*raw, (b"content-length", str(len(answer.body)).encode())]
    return response
