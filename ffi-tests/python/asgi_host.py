"""A FastAPI or Starlette shop that logs its hooks, with or without onceflight, for asgi_host_cases.py."""

import uuid
from contextlib import contextmanager, nullcontext
from typing import Annotated, Any, NamedTuple

import fastapi
import jinja2
from fastapi import BackgroundTasks, Depends, FastAPI, Form, UploadFile
from fastapi_app import Base, Item, Order
from sqlalchemy import create_engine, select
from sqlalchemy.orm import Session
from starlette.applications import Starlette
from starlette.authentication import AuthCredentials, AuthenticationBackend, SimpleUser
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.middleware.authentication import AuthenticationMiddleware
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.middleware.sessions import SessionMiddleware
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, RedirectResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.templating import Jinja2Templates
from starlette.testclient import TestClient

TEMPLATES = Jinja2Templates(env=jinja2.Environment(loader=jinja2.DictLoader({"receipt.html": "{{ what }}"})))


class OutOfStock(Exception):
    """The shop has a handler for this exception."""


class Observed(NamedTuple):
    """The effects of one request."""

    status: int
    headers: dict
    body: bytes
    template: Any
    exception: Any
    """The type of the exception that reached the server."""
    rows: list
    hooks: list


class Tokens(AuthenticationBackend):
    def __init__(self, log):
        self.log = log

    async def authenticate(self, connection):
        self.log("authenticate")
        name = connection.headers.get("authorization")
        return name and (AuthCredentials(), SimpleUser(name))


class Shop:
    """``protect`` decorates each endpoint. ``middleware`` is the class and the options of onceflight's middleware."""

    def __init__(self, database, protect=lambda endpoint: endpoint, middleware=None):
        self.engine = create_engine(f"sqlite:///{database}")
        Base.metadata.create_all(self.engine)
        self.hooks = []
        self.trace = lambda name: nullcontext()
        self.identify = lambda customer: None
        self.app = self.create_app(protect)
        self.app.add_exception_handler(OutOfStock, self.handler(409))
        self.app.add_exception_handler(Exception, self.handler(500))
        # The middleware that is added last runs first.
        self.app.add_middleware(BaseHTTPMiddleware, dispatch=self.dispatch("inner"))
        if middleware is not None:
            self.app.add_middleware(middleware[0], **middleware[1])
        self.app.add_middleware(AuthenticationMiddleware, backend=Tokens(self.log))
        self.app.add_middleware(SessionMiddleware, secret_key="of a test")
        self.app.add_middleware(BaseHTTPMiddleware, dispatch=self.dispatch("outer"))
        self.client = TestClient(self.serve, raise_server_exceptions=False, follow_redirects=False)

    def log(self, *hook):
        with self.trace(hook[0]):
            self.hooks.append(hook)

    @contextmanager
    def instrumented(self, traces):
        """Enables OpenTelemetry's instrumentation, and creates a span for each hook."""
        self.trace = traces.tracer.start_as_current_span
        self.instrumentor().instrument_app(self.app, tracer_provider=traces.provider)
        try:
            yield
        finally:
            self.instrumentor().uninstrument_app(self.app)

    def send(self, method, path, user="ada", **body):
        """Sends a request with a new key."""
        self.hooks, self.exception = [], None
        keyed = {"Idempotency-Key": str(uuid.uuid4()), **({"Authorization": user} if user else {})}
        response = self.client.request(method, path, headers=keyed, **body)
        headers = dict(response.headers)
        if "set-cookie" in headers:  # The session's signature includes the time.
            headers["set-cookie"] = headers["set-cookie"].partition(".")[0]
        template = (response.template.name, response.context["what"]) if hasattr(response, "template") else None
        with Session(self.engine) as session:
            rows = list(session.scalars(select(Order.what).order_by(Order.id)))
        return Observed(response.status_code, headers, response.content, template, self.exception, rows, self.hooks)

    async def serve(self, scope, receive, send):
        async def logged_send(message):
            await send(message)
            if message["type"] == "http.response.body" and not message.get("more_body"):
                self.log("response is sent")

        try:
            await self.app(scope, receive, logged_send)
        except Exception as error:
            self.exception = type(error)
            raise

    def dispatch(self, name):
        async def dispatch(request, call_next):
            self.log(name, "starts")
            try:
                return await call_next(request)
            finally:
                route = getattr(request.scope.get("route"), "path", None)
                self.log(name, "ends", route, request.path_params, getattr(request.state, "customer", None))

        return dispatch

    def handler(self, status):
        async def handle(request, error):
            self.log("handler", status, type(error), request.path_params)
            return JSONResponse({"error": type(error).__name__}, status)

        return handle

    @contextmanager
    def session(self):
        self.log("session", "opens")
        try:
            with Session(self.engine) as session:
                yield session
        except Exception as error:
            self.log("session", "sees", type(error))
            raise
        finally:
            self.log("session", "closes")

    def order(self, request, session, what):
        """Saves an order, or fails before it does. ``what`` selects the kind of response."""
        customer = request.state.customer = request.user.display_name
        self.identify(customer)
        self.log("endpoint", customer, what)
        failures = {"forbidden": HTTPException(403), "sold out": OutOfStock(), "bug": ZeroDivisionError()}
        if what in failures:
            raise failures[what]
        session.add(Order(what=f"{what} for {customer}"))
        session.commit()
        return self.respond(request, what)

    def respond(self, request, what):
        if what == "template":
            return TEMPLATES.TemplateResponse(request, "receipt.html", {"what": what})
        if what == "redirect":
            request.session["last order"] = what
            return RedirectResponse("/thanks", 303)
        if what == "stream":
            return StreamingResponse(iter([b"first", b"second"]))
        if what == "file":
            return FileResponse(__file__)
        if what == "nothing":
            return Response(status_code=204)
        if what in ("mail", "failing mail"):
            return JSONResponse(what, 201, background=BackgroundTask(self.mail, what))
        return JSONResponse({"what": what}, 201, {"Location": "/orders/7"})

    def mail(self, what):
        self.log("task", what)
        if what == "failing mail":
            raise ConnectionRefusedError
        with Session(self.engine) as session, session.begin():
            session.add(Order(what="mailed"))


KINDS = ["tea", "template", "redirect", "stream", "file", "nothing", "mail", "failing mail"]
KINDS += ["forbidden", "sold out", "bug"]
COMMON_REQUESTS = [
    *(("POST", "/orders/7", {"json": {"what": kind}}) for kind in KINDS),
    ("POST", "/orders/7", {"json": {"what": "tea"}, "user": None}),
    ("POST", "/orders/café", {"json": {"what": "tea"}, "user": "grace"}),
    ("PUT", "/orders/7", {"json": {"what": "tea"}}),
    ("DELETE", "/orders/7", {}),
    ("POST", "/missing", {}),
    ("POST", "/uploads/7", {"data": {"what": "tea"}, "files": {"file": ("list.txt", b"x" * 2_000_000)}}),
]


class StarletteShop(Shop):
    requests = COMMON_REQUESTS

    def instrumentor(self):
        from opentelemetry.instrumentation.starlette import StarletteInstrumentor

        return StarletteInstrumentor

    def create_app(self, protect):
        async def create(request):
            return self.order(request, request.state.session, (await request.json())["what"])

        async def upload(request):
            async with request.form() as form:
                return self.order(request, request.state.session, f"{form['what']} {len(await form['file'].read())}")

        def with_session(endpoint):
            async def opened(request):
                with self.session() as request.state.session:
                    return await endpoint(request)

            return opened

        create_route = Route("/orders/{number}", with_session(protect(create)), methods=["POST", "PUT"])
        upload_route = Route("/uploads/{number}", with_session(protect(upload)), methods=["POST"])
        return Starlette(routes=[create_route, upload_route])


class FastApiShop(Shop):
    requests = [
        *COMMON_REQUESTS,
        ("POST", "/orders/7", {"json": {"what": ["invalid"]}}),
        ("POST", "/carts/7", {"json": {"what": "tea"}}),
        ("POST", "/carts/7", {"json": {"what": "mail"}}),
    ]

    def instrumentor(self):
        from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor

        return FastAPIInstrumentor

    def create_app(self, protect):
        def get_session():
            with self.session() as session:
                yield session

        def get_committing_session():
            with self.session() as session:
                yield session
                session.commit()

        def get_user(request: Request):
            self.log("user")
            if not request.user.is_authenticated:
                raise HTTPException(401)
            return request.user.display_name

        async def check_stock():
            self.log("check", "starts")
            yield
            self.log("check", "ends")

        User = Annotated[str, Depends(get_user)]
        Database = Annotated[Session, Depends(get_session)]
        Committing = Annotated[Session, Depends(get_committing_session, scope="function")]
        app = FastAPI(dependencies=[Depends(lambda: self.log("global dependency"))])

        @app.api_route("/orders/{number}", methods=["POST", "PUT"])
        @protect
        def create(item: Item, request: Request, user: User, session: Database, stock=Depends(check_stock)):  # noqa: B008
            return self.order(request, session, item.what)

        @app.post("/uploads/{number}")
        @protect
        async def upload(what: Annotated[str, Form()], file: UploadFile, request: Request, session: Database):
            return self.order(request, session, f"{what} {len(await file.read())}")

        @app.post("/carts/{number}", status_code=201, response_model=Item)
        @protect
        def fill(item: Item, user: User, session: Committing, tasks: BackgroundTasks, response: fastapi.Response):
            self.log("endpoint", user, item.what)
            session.add(order := Order(what=item.what))
            response.set_cookie("cart", "7")
            if item.what == "mail":
                tasks.add_task(self.mail, item.what)
            return order

        return app
