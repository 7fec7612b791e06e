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
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterable, List, Mapping, NamedTuple, Optional, TypeVar, Union

from sqlalchemy import Connection, Engine, create_engine
from sqlalchemy.orm import Session, scoped_session
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import FormData, UploadFile
from starlette.requests import Request
from starlette.responses import Response

from . import _cors
from ._asgi_response import App, Client, Collector, Message, Receive, Scope, Send, changed, header_of, tell
from ._forms import FIELD, FORM, HAS_KEY, for_one_visitor, has_errors, is_form, payload
from ._http_rules import (
    ATTEMPT,
    NO_RESPONSE,
    NOT_EXECUTED,
    OFF,
    REQUIRED,
    VIEW,
    Answer,
    Refused,
    key_of,
    requirement_of,
)
from ._once import GUEST, Asked, Caller, Once, caller_of
from ._pages import Document, Page
from ._sqlalchemy_work import Work, lease_of
from ._terms import DECLARED, TERMS, Terms, check_order
from .errors import NothingHappened

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession

T = TypeVar("T")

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
    | ``secret``, ``aliases``, ``login_pages``, ``ignore_fields``: see docs/http.md | |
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
        }
        self.rules: Callable[[str], Once] = lru_cache(maxsize=None)(lambda dialect: Once(dialect, **options))
        self._is_checked = False
        self._views: Dict[Any, Callable[..., Any]] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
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
        exchange = Exchange(self, scope, receive, send)
        scope[EXCHANGE] = exchange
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


class AtWork(NamedTuple):
    work: Work
    database: Database
    client: Client
    collector: Collector


class Exchange:
    """A request, and what becomes of it."""

    def __init__(self, middleware: IdempotencyMiddleware, scope: Scope, receive: Receive, send: Send) -> None:
        self._middleware, self._scope, self._receive, self._send = middleware, scope, receive, send
        self._at_work: Optional[AtWork] = None
        self._has_returned = False  # the endpoint
        self._late: Optional[Answer] = None  # which waits for the commit of a dependency

    # For @once

    async def begin(
        self, view: Callable[..., Any], terms: Terms, request: Request, names: Mapping[str, Any], caller: Caller
    ) -> Optional[Answer]:
        """An answer: the endpoint mustn't run."""
        name = f"{view.__module__}.{view.__qualname__}"
        self._middleware.warn_of_twins(view, name, terms)
        database = Database.of(request, names, self._middleware.db)
        once = self._middleware.rules(database.bind.dialect.name)
        lease = lease_of(database.bind, database.session, terms)
        try:
            asked = await _ask(once, terms, terms.route(name, names), request, caller, lease)
        except Refused as refused:
            return refused.answer
        work = Work(once, asked, database.bind, database.session if terms.atomic else None)
        for turn in once.turns(asked):
            await database.run(work.take, turn)
            await asyncio.sleep(turn.pause)
        begun = turn.result
        if not isinstance(begun, Answer):
            assert begun is not None, "the last turn has a result"
            begun = await database.run(work.start, begun)
        if begun is None:
            client = Client(self._receive, self._send, work.finish_within)
            self._at_work = AtWork(work, database, client, Collector(request.method, work, database.run, client))
            # The answer is to come as bytes, and not as the path of a file.
            extensions = self._scope.get("extensions") or {}
            kept = {name: value for name, value in extensions.items() if not name.startswith("http.response.")}
            self._scope["extensions"] = kept
        return begun

    @property
    def is_at_work(self) -> bool:
        return self._at_work is not None

    def note(self, error: BaseException) -> None:
        """What the endpoint has raised."""
        if self._at_work is not None:
            self._at_work.work.error = error

    def look(self, returned: T) -> T:
        """Notes whether the endpoint's template shows a form with its errors."""
        self._has_returned = True
        context = getattr(returned, "context", None)
        if self._at_work is not None and isinstance(context, Mapping):
            self._at_work.work.came_back = has_errors(context.values())
        return returned

    def refuse(self, reason: int) -> Answer:
        assert self._at_work is not None, "it is at work"
        return self._at_work.work.refuse(reason)

    # For the middleware

    async def receive(self) -> Message:
        """A stream doesn't hear that its client has left, so it is finished."""
        message = await self._receive()
        if message["type"] != "http.disconnect" or self._at_work is None or not self._has_returned:
            return message
        self._at_work.client.leave(is_closed=False)
        return await self._at_work.client.disconnect()

    async def send(self, message: Message) -> None:
        it = self._at_work
        if it is None:
            return await self._send(message)
        if await it.collector.send(message):
            answer = it.collector.whole()
            if answer is not None and it.work.awaits_commit:
                it.work.note(answer)
                self._late = answer
            else:
                await self._tell(it, answer)

    async def end(self) -> None:
        """The application has returned."""
        if self._at_work is not None and self._late is not None:
            await self._tell(self._at_work, self._late)
        elif self._at_work is not None:
            await self.fail(RuntimeError("the application returned before its response was whole"))

    async def fail(self, error: BaseException) -> bool:
        """Returns whether the error is only the end of a stream that we have given up."""
        it, self._at_work = self._at_work, None
        if it is None:
            return False
        it.client.end()
        if it.client.is_overdue and isinstance(error, Exception):
            await it.collector.break_off()
            return True
        await asyncio.shield(it.database.run(it.work.fail, error))
        if isinstance(error, Exception) and not it.collector.has_sent:
            await self._tell_lost(it, self._late)
        return False

    async def _tell(self, it: AtWork, answer: Optional[Answer]) -> None:
        self._at_work = None
        try:
            first = await it.collector.end(answer)
        except Exception:
            if not it.collector.has_sent:
                await self._tell_lost(it, answer)
            raise
        else:
            if first is not None:
                await tell(first, self._scope["method"], self._send)
        finally:
            it.client.end()

    async def _tell_lost(self, it: AtWork, answer: Optional[Answer]) -> None:
        lost = _cors.granted(it.work.refuse(NO_RESPONSE), [] if answer is None else answer.headers)
        await tell(lost, self._scope["method"], self._send)


class Database:
    """Where an endpoint works, and how its queries are run: on the loop, or on a thread."""

    def __init__(
        self, bind: Union[Engine, Connection], session: Optional[Session], runner: Optional[AsyncSession]
    ) -> None:
        self.bind, self.session, self._runner = bind, session, runner

    @classmethod
    def of(cls, request: Request, names: Mapping[str, Any], db: Any) -> Database:
        given = [*names.values(), *getattr(request.state, "_state", {}).values()]
        given += [part for value in given for part in getattr(value, "__dict__", {}).values()]  # of a repository
        for value in given:
            if isinstance(value, scoped_session):
                value = value()
            if _is(value, "AsyncSession"):
                return cls(value.get_bind(), value.sync_session, value)
            if isinstance(value, Session):
                return cls(value.get_bind(), value, None)
        if _is(db, "AsyncEngine"):
            from sqlalchemy.ext.asyncio import AsyncSession

            return cls(db.sync_engine, None, AsyncSession(db))
        if db is None:
            raise RuntimeError(
                "onceflight keeps its records in your database. Give the endpoint its session as an argument, or pass"
                " an engine: app.add_middleware(IdempotencyMiddleware, db=engine)"
            )
        return cls(db, None, None)

    async def run(self, call: Callable[..., T], *arguments: Any) -> T:
        if self._runner is None:
            return await run_in_threadpool(call, *arguments)
        return await self._runner.run_sync(lambda session: call(*arguments))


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
    exchange: Optional[Exchange] = request.scope.get(EXCHANGE)
    if not inspect.iscoroutinefunction(view):
        call = partial(run_in_threadpool, call)
    if requirement_of(request.method) == OFF or exchange is not None and exchange.is_at_work:
        return await call()
    if exchange is None:
        raise RuntimeError("@once needs the middleware: app.add_middleware(IdempotencyMiddleware)")
    answer = await exchange.begin(view, terms, request, names, _caller(request, user))
    if answer is not None:
        return _response(answer)
    try:
        return exchange.look(await call())
    except NothingHappened as error:
        exchange.note(error)
        # Anything else would get the status of a success.
        return error.response if isinstance(error.response, Response) else _response(exchange.refuse(NOT_EXECUTED))
    except BaseException as error:
        exchange.note(error)
        raise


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


async def _ask(once: Once, terms: Terms, route: Optional[str], request: Request, caller: Caller, lease: float) -> Asked:
    """Which record a request is about. Raises Refused."""
    key, body, header = None, b"", partial(header_of, request.scope)
    content_type: Optional[str] = None
    if route is None:
        key = key_of(header)
        content_type = request.headers.get("content-type", "")
        if is_form(content_type):
            if content_type.lower().startswith(FORM) and getattr(request, "_form", None) is None:
                await request.body()  # so that an endpoint can read it as it came, too
            form = await request.form()
            field = form.get(FIELD)
            key = field if not key and isinstance(field, str) else key
            content_type, body = FORM, await run_in_threadpool(_payload, form)
        else:
            body = await request.body()
        once.rules.check(REQUIRED, request.method, key, str(len(body)), header)
    return once.ask(
        request.method,
        request.scope["path"],
        caller=caller,
        field=header,
        key=key,
        route=route,
        body=body,
        content_type=content_type,
        query=request.scope["query_string"].decode("latin-1"),
        scheme=request.url.scheme,
        host=request.headers.get("host", ""),
        only_database=terms.only_database,
        lease=lease,
    )


def _payload(form: FormData) -> bytes:
    items = form.multi_items()
    fields = [(name, value) for name, value in items if isinstance(value, str)]
    files = [(name, value.filename or "", value.file) for name, value in items if isinstance(value, UploadFile)]
    return payload(fields, files)


def _response(answer: Answer) -> Response:
    response = Response(answer.body, answer.code)
    kept = [pair for pair in answer.headers if pair[0].lower() != "content-length"]
    raw = [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in kept]
    response.raw_headers = [*raw, (b"content-length", str(len(answer.body)).encode())]
    return response
