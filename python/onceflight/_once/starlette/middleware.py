"""The ASGI middleware that creates an `Exchange` for each request."""

from __future__ import annotations

import warnings
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterable, List, Optional, Union
from weakref import ref

from sqlalchemy import Engine, create_engine

from ..._asgi_response import App, Receive, Scope, Send, changed, header_of
from ..._common.checks import Duration
from ..._http.pages import Document, Page
from ..._http.rules import ATTEMPT, OFF, VIEW, requirement_of
from ..forms import HAS_KEY, adjust_headers
from ..options import Options
from ..policy import Policy, check_order
from .exchange import Exchange

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

EXCHANGE = "onceflight.exchange"  # This is a key of the ASGI scope.

# The reference is weak, because a task that an endpoint starts inherits this variable, and may outlive the request.
_current_exchange: ContextVar[Optional[ref[Exchange]]] = ContextVar("onceflight_exchange", default=None)


def current_exchange() -> Optional[Exchange]:
    """Returns the exchange of the request that this task or thread is handling."""
    reference = _current_exchange.get()
    return None if reference is None else reference()


class IdempotencyMiddleware:
    """Runs endpoints with ``@once`` once per key. Other endpoints are not protected.

    | Option | Default |
    |-|-|
    | ``db``: an engine or its URL, for endpoints without a session | the database of the endpoint's session |
    | ``wait``: the seconds that a duplicate waits for the running request | 10 |
    | ``keep_for``: the seconds for which a response is stored | 30 days |
    | ``page``: the HTML of a rejection, as a template or a function of a ``Problem`` | a plain page |
    | ``document``: a function that turns the problem document, a dict, into the JSON for API clients | unchanged |
    | ``ignore_fields``: fields that may change in a retry, such as a card's token | CSRF and CAPTCHA tokens |
    | ``unique_keys``: declares all client keys random, so that each runs once for all callers | only UUIDs and ULIDs |
    | ``aliases``: hosts that are one service, and share their keys | each host has its own keys |
    | ``login_pages``: parts of the paths of all your login pages | ``login``, ``signin``, ``sso`` and similar |
    | ``secret``: 16 bytes that key the hashes of callers and payloads | a public value |

    Give all processes the same options. A changed ``secret`` hides the stored responses.

    Add this middleware before any ``@app.middleware("http")``, which would otherwise hide failed streams from it. After
    an unhandled exception, your handlers run, but the client gets onceflight's 500. With ``SessionMiddleware``,
    responses get ``Vary: Cookie``. A custom ``session_cookie`` is recognised only if that middleware was added to the
    application that has the route.
    """

    def __init__(
        self,
        app: App,
        db: Union[Engine, AsyncEngine, str, None] = None,
        *,
        wait: Duration = VIEW.wait,
        keep_for: Duration = VIEW.keep,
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
        self.options = Options(wait, keep_for, page, document, secret, aliases, login_pages, ignore_fields, unique_keys)
        self._is_checked = False
        self._views: Dict[Any, Callable[..., Any]] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or "headers" not in scope:
            return await self.app(scope, receive, send)
        has_key: List[bool] = scope.setdefault(HAS_KEY, [])  # Copies of the scope share this list.
        is_for_proxy = header_of(scope, ATTEMPT) is not None
        send = changed(lambda head: adjust_headers(head, bool(has_key), is_for_proxy), send)
        if not self._is_checked and requirement_of(scope["method"]) != OFF:
            for route in getattr(scope.get("app"), "routes", ()):
                check_order(getattr(route, "endpoint", None))
            self._is_checked = True
        exchange = Exchange(scope, receive, send)
        scope[EXCHANGE] = self, exchange
        outer = _current_exchange.get()
        _current_exchange.set(ref(exchange))
        try:
            await self.app(scope, exchange.receive, exchange.send)
        except BaseException as error:
            if not await exchange.fail(error):
                raise
        else:
            await exchange.end()
        finally:
            # `reset` would raise if the garbage collector closed this coroutine in another context.
            _current_exchange.set(outer)

    def warn_if_duplicate_name(self, view: Callable[..., Any], name: str, policy: Policy) -> None:
        """Warns if two endpoints have the same name, as all endpoints from one factory function do."""
        if policy.key is None or policy.name is not None or getattr(policy.key, "__closure__", None):
            return
        key = policy.key if isinstance(policy.key, str) else id(getattr(policy.key, "__code__", policy.key))
        if self._views.setdefault((name, key), view) is not view:
            text = f"two endpoints are named {name}, so they share their keys. Name each with @once(name=...)"
            warnings.warn(text, RuntimeWarning, stacklevel=2)
