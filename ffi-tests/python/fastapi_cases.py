"""Tests how @once reads requests and responds in FastAPI and Starlette."""

import asyncio
import contextvars
import socket
import threading
import unittest
import uuid
import warnings
from typing import Annotated, Optional
from unittest import mock

import anyio
import httpx
import jinja2
import once_cases
import wtforms
from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, File, Form, HTTPException, Request, UploadFile
from fastapi.responses import HTMLResponse, RedirectResponse, StreamingResponse
from fastapi.testclient import TestClient
from fastapi_app import Case, Item, User
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from starlette.applications import Starlette
from starlette.authentication import AuthCredentials, AuthenticationBackend, SimpleUser
from starlette.endpoints import HTTPEndpoint
from starlette.middleware.authentication import AuthenticationMiddleware
from starlette.middleware.sessions import SessionMiddleware
from starlette.responses import PlainTextResponse
from starlette.routing import Mount, Route
from starlette.templating import Jinja2Templates

import onceflight.sqlalchemy
import onceflight.starlette
from onceflight._once.work import Work
from onceflight.fastapi import IdempotencyMiddleware, idempotency_key, once, provider_key

import support  # noqa: F401 # This puts the package on the path.


class Site(Case):
    rolls_back_on_exception = False
    respond, stream, options = PlainTextResponse, StreamingResponse, once_cases.OPTIONS

    def setUp(self):
        super().setUp()
        self.app.add_middleware(SessionMiddleware, secret_key="of a test")

        @self.app.get("/")
        async def form(request: Request):
            public = {"Cache-Control": "public, max-age=60", "Surrogate-Control": "max-age=600"}
            return HTMLResponse(idempotency_key(request), headers=public)

    def browser(self, user):
        client = TestClient(self.app, headers={"X-User": user or ""})
        client.get("/")
        return client

    def serve(self, view, **policy):
        def endpoint(
            request: Request,
            number: int,
            what: Annotated[str, Form()],
            session: Annotated[Session, Depends(self.get_session)],
            user: User,
            file: Annotated[Optional[UploadFile], File()] = None,
        ):
            self.request, self.session = request, session
            return view(file.file.read().decode() if file else what)

        name = uuid.uuid4().hex
        self.app.post(f"/{name}/{{number}}")(once(**policy)(endpoint))
        return f"/{name}/7"

    def serve_methods(self, view, methods, **policy):
        def endpoint(request: Request, number: int, session: Annotated[Session, Depends(self.get_session)]):
            self.request, self.session = request, session
            return view("tea")

        name, router, endpoint = uuid.uuid4().hex, APIRouter(), once(**policy)(endpoint)
        for method in methods:
            router.add_api_route("/{number}", endpoint, methods=[method])
        self.app.include_router(router, prefix=f"/{name}")
        return f"/{name}/7"

    def serve_class(self, view, **policy):
        site = self

        class Returned(HTTPEndpoint):
            @onceflight.starlette.once(**policy)
            def get(self, request):
                return self.post(request)

            def post(self, request):
                with Session(site.engine) as site.session:
                    return view("tea")

        self.app.add_route("/returned/{number}", Returned)
        return "/returned/7"

    def set_cookie(self, name, value):
        self.client.cookies.set(name, value)

    def fetch(self, method, path, headers):
        response = self.client.request(method, path, headers=headers)
        return response.status_code, response.headers, response.text

    def send(self, path, headers, fields, file):
        response = self.client.post(path, data=fields, files=file and {"file": ("a.txt", file)}, headers=headers)
        return response.status_code, response.headers, response.text

    def show_form(self):
        page = self.client.get("/")
        return page.headers, page.text

    def add(self, what):
        self.session.add(self.charge(what))
        self.session.commit()

    def redirect(self, path):
        return RedirectResponse(path, 302)

    def provider_key(self):
        return provider_key(self.request)

    def in_session(self):
        return self.request.session

    def deny(self):
        raise HTTPException(403)

    def raise_not_found(self):
        raise HTTPException(404)

    def call_operator(self, name, *arguments, **names):
        with Session(self.engine) as session, session.begin():
            return getattr(onceflight.sqlalchemy, name)(session, *arguments, **names)

    def sql(self, query):
        with self.engine.connect() as connection:
            return connection.execute(text(query)).all()


class Shared(once_cases.Keys, once_cases.Commits, once_cases.Rejections, once_cases.Payments, Site):
    pass


class HungViews(once_cases.HungViews, Site):
    options = {"wait": once_cases.SHORT_WAIT}


class ReturnUrls(once_cases.ReturnUrls, Site):
    @property
    def options(self):  # An `HTTPEndpoint` has no session in which @once could find the database.
        return {**once_cases.OPTIONS, "db": self.engine}

    def test_starlette_routes_reveal_their_methods(self):
        locked = onceflight.starlette.once(lock="order 7")

        class Returned(HTTPEndpoint):
            @locked
            def get(self, request):
                return PlainTextResponse("")

        class WithForm(Returned):
            post = Returned.get

        def function():
            return locked(lambda request: PlainTextResponse(""))

        routes = [Route("/a", function()), Route("/b", Returned)]
        routes += [Route("/c", function(), methods=["GET", "POST"]), Route("/d", WithForm)]
        self.app = FastAPI(routes=[Mount("/shop", routes=routes)])
        self.app.add_middleware(onceflight.starlette.IdempotencyMiddleware, db=self.engine)
        self.client = TestClient(self.app, raise_server_exceptions=False)
        self.block_order()
        self.assertEqual([self.client.get(f"/shop/{name}").status_code for name in "abcd"], [409, 409, 200, 200])


class WeakIdentities(once_cases.WeakIdentities, Site):
    def test_two_users_with_one_display_name_dont_share_a_response(self):
        @self.app.post("/named")
        @once
        def named(session: Annotated[Session, Depends(self.get_session)], user=Depends(lambda: {"name": "Ada"})):  # noqa: B008
            return "receipt"

        replies = [self.pay("/named", headers={"Authorization": token}) for token in ("one", "another", "one")]
        self.assertEqual([reply.status for reply in replies], [200, 409, 200])

    def test_an_id_of_zero_identifies_a_user_after_a_new_login(self):
        def current_user():
            return {"id": 0, "name": "Ada"}

        @self.app.post("/numbered")
        @once
        def numbered(
            session: Annotated[Session, Depends(self.get_session)], user: Annotated[dict, Depends(current_user)]
        ):
            return "receipt"

        replies = [self.pay("/numbered", headers={"Authorization": token}) for token in ("old", "new")]
        self.assertEqual([reply.headers.get("Idempotent-Replayed") for reply in replies], [None, "true"])


class Endpoints(Case):
    options = {"wait": 60}  # On a loaded machine, a retry may wait longer than the default allows.

    def add_routes(self):
        Database = Annotated[Session, Depends(self.get_session)]

        @self.app.post("/", status_code=201)
        @once
        def order(item: Item, current_user: User, session: Database, tasks: BackgroundTasks) -> Item:
            session.add(self.charge(item.what))
            session.commit()
            tasks.add_task(lambda: self.mailed.append(self.orders()))
            return item

        self.mailed = []

        @self.app.post("/async")
        @once
        async def asynchronous(item: Item, session: Database):
            session.add(self.charge(item.what))
            session.commit()
            return item

        @self.app.get("/form")
        def form(request: Request):
            return HTMLResponse(idempotency_key(request))

        @self.app.post("/plain")
        def plain(session: Database):
            session.add(self.charge())
            session.commit()

    def test_an_order_is_executed_once(self):
        self.add_routes()
        for path, status in (("/", 201), ("/async", 200)):
            first, second = self.twice(path, json={"what": path})
            self.assertEqual((first.status_code, first.json()), (status, {"what": path}))
            self.assertEqual((second.status_code, second.json()), (status, {"what": path}))
            self.assertNotIn("idempotent-replayed", first.headers)
            self.assertEqual(second.headers["idempotent-replayed"], "true")
            self.assertEqual(self.post(path, json={"what": "another"}).status_code, 422)
        self.assertEqual(self.orders(), ["/", "/async"])
        self.assertEqual(self.mailed, [["/"]])  # The background task sees the order, and runs once.

    def test_concurrent_duplicates_execute_once(self):
        self.add_routes()
        entered, release = threading.Event(), threading.Event()

        @self.app.post("/slow")
        @once
        def slow(session: Annotated[Session, Depends(self.get_session)]):
            entered.set()
            release.wait(60)
            session.add(self.charge())
            session.commit()
            return "ordered"

        self.post("/plain")
        self.post()  # This creates the tables.

        async def both():
            transport = httpx.ASGITransport(self.app)
            async with httpx.AsyncClient(transport=transport, base_url="http://test") as client:
                sent = [
                    asyncio.ensure_future(client.post("/slow", headers={"Idempotency-Key": "1"})) for _ in range(60)
                ]
                await asyncio.to_thread(entered.wait, 60)
                # There are more requests than threads, so this succeeds only if waiting requests hold no thread.
                self.assertEqual((await client.get("/form")).status_code, 200)
                await asyncio.to_thread(release.set)
                return [response.json() for response in await asyncio.gather(*sent)]

        self.assertEqual(asyncio.run(both()), ["ordered"] * 60)
        self.assertEqual(self.orders(), ["tea"] * 3)

    def test_the_claiming_thread_calls_the_endpoint(self):
        """A crash between the claim and the call leaves an unknown outcome. A cancellation there must leave none."""
        claim, claimed, limits = Work.claim, contextvars.ContextVar("claimed"), []

        def claims(work):
            claim(work)
            claimed.set(True)  # Each call on a thread has its own copy of the request's context.
            if self.key == "late":
                anyio.from_thread.run_sync(limits[-1].cancel)

        @self.app.post("/thread")
        @once
        def order(session: Annotated[Session, Depends(self.get_session)]):
            return [self.charge().what, claimed.get(False)]

        async def limited(scope, receive, send):
            with anyio.CancelScope() as limit:
                limits.append(limit)
                await self.app(scope, receive, send)

        self.client = TestClient(limited, raise_server_exceptions=False)
        with mock.patch.object(Work, "claim", claims):
            self.assertEqual(self.post("/thread").json(), ["tea", True])
            self.key = "late"
            self.post("/thread")
        self.assertEqual(self.charged, ["tea"])
        self.assertEqual(self.post("/thread").json(), ["tea", False])

    def test_a_body_error_is_raised_in_the_endpoint(self):
        async def limit(request: Request, session: Annotated[Session, Depends(self.get_session)]):
            try:
                await request.body()
            except HTTPException as error:
                return error.status_code

        async def reject():
            raise HTTPException(413)

        async def limited(scope, receive, send):
            await self.app(scope, reject, send)

        self.client = TestClient(limited)
        self.app.post("/limit")(once(limit))
        self.app.post("/locked")(once(lock="order")(limit))
        self.assertEqual(self.post("/limit").json(), 413)
        self.assertEqual(self.client.post("/locked", json={}).json(), 413)

    def test_openapi_lists_the_key_header(self):
        self.add_routes()

        @self.app.post("/orders/{number}/pay")
        @once(key="order {number}")
        def pay(number: int):
            pass

        paths = self.client.get("/openapi.json").json()["paths"]
        self.assertEqual([it["name"] for it in paths["/"]["post"]["parameters"]], ["Idempotency-Key"])
        self.assertNotIn("parameters", paths["/plain"]["post"])
        self.assertEqual([it["name"] for it in paths["/orders/{number}/pay"]["post"]["parameters"]], ["number"])

    def test_an_unreachable_database_is_reported_as_unavailable(self):
        self.add_routes()
        with socket.socket() as closed, self.assertLogs("onceflight.sqlalchemy"):
            closed.bind(("127.0.0.1", 0))
            self.engine = create_engine(f"postgresql+psycopg://shop@127.0.0.1:{closed.getsockname()[1]}/shop")
            response = self.post()
        self.assertEqual((response.status_code, response.headers["Onceflight-Problem"]), (503, "unavailable"))
        self.assertEqual(self.charged, [])

    def test_an_endpoint_can_be_called_directly(self):
        @once
        def double(number: int):
            return 2 * number

        @once
        async def awaited(number: int):
            return 2 * number

        self.assertEqual((double(2), asyncio.run(awaited(number=2))), (4, 4))

    def test_an_endpoint_gets_its_request(self):
        @self.app.post("/path")
        @once
        def path(request: Request, session: Annotated[Session, Depends(self.get_session)]):
            return request.url.path

        self.assertEqual([response.json() for response in self.twice("/path")], ["/path"] * 2)

    def test_endpoints_from_one_factory_warn_about_shared_keys(self):
        def payable(kind, name=None):
            @self.app.post(f"/{kind}/{{number}}")
            @once(key="{number}", name=name)
            def pay(number: int, session: Annotated[Session, Depends(self.get_session)]):
                return kind

        for kind, name in (("order", None), ("bill", "bill"), ("invoice", None)):
            payable(kind, name)
        with warnings.catch_warnings():
            warnings.simplefilter("error", RuntimeWarning)
            self.assertEqual([self.post(f"/{kind}/7").json() for kind in ("order", "bill")], ["order", "bill"])
        with self.assertWarnsRegex(RuntimeWarning, "payable.<locals>.pay, so they share their keys"):
            self.post("/invoice/7")

    def test_a_moved_endpoint_keeps_its_keys_and_equal_names_share_none(self):
        def deploy(*routes):
            app = FastAPI()
            app.add_middleware(IdempotencyMiddleware, db=self.engine)
            for module, path in routes:

                def pay(number: int, module=module):
                    return self.charge(module).what

                pay.__module__, pay.__qualname__ = module, "pay"
                app.post(path)(once(key="order {number}")(pay))
            return TestClient(app)

        self.assertEqual(deploy(("shop", "/shop/{number}")).post("/shop/7").json(), "shop")
        moved = deploy(("shop.views", "/shop/{number}"), ("bar", "/bar/{number}"))
        with self.assertLogs("onceflight") as logged:
            self.assertEqual([moved.post(path).json() for path in ("/shop/7", "/bar/7")], ["shop", "bar"])
        self.assertIn("name=", logged.output[0])
        self.assertEqual(self.charged, ["shop", "bar"])

    def test_an_endpoint_can_read_its_body_with_its_own_limits(self):
        length = (1 << 20) + 1  # This exceeds Starlette's default limit for a field.

        @self.app.post("/reads/{how}")
        @once
        async def reads(how: str, request: Request, session: Annotated[Session, Depends(self.get_session)]):
            if how == "bytes":
                return len(await request.body()) > length
            return len((await request.form(max_part_size=3 << 20))["drawing"]) == length

        for how in "bytes", "form":
            first, second = self.twice(f"/reads/{how}", files={"drawing": (None, "x" * length)})
            self.assertEqual((first.json(), second.headers["idempotent-replayed"]), (True, "true"))
            self.assertEqual(self.post(f"/reads/{how}", files={"drawing": (None, "y")}).status_code, 422)

    def test_configuration_errors_name_their_cause(self):
        bare = FastAPI()
        bare.post("/")(once(lambda: "ordered"))
        above = FastAPI()
        above.add_middleware(IdempotencyMiddleware)
        once(above.post("/")(lambda: "ordered"))
        without_database = FastAPI()
        without_database.add_middleware(IdempotencyMiddleware)
        without_database.post("/")(once(lambda: "ordered"))
        for app, error in (
            (bare, r"add_middleware\(IdempotencyMiddleware\)"),
            (above, "below the decorator with the route"),
            (without_database, "Give the endpoint its session"),
        ):
            with self.assertRaisesRegex(RuntimeError, error):
                TestClient(app).post("/", headers={"Idempotency-Key": "1"})


class HeaderBackend(AuthenticationBackend):
    async def authenticate(self, connection):
        name = connection.headers.get("x-user")
        return (AuthCredentials(), SimpleUser(name)) if name else None


class PlainStarlette(Case):
    def setUp(self):
        super().setUp()

        @once
        async def order(request):
            with Session(self.engine) as session:
                session.add(self.charge((await request.form())["what"]))
                session.commit()
            return PlainTextResponse(request.user.display_name)

        async def form(request):
            return PlainTextResponse(idempotency_key(request))

        app = Starlette(routes=[Route("/", order, methods=["POST"]), Route("/form", form)])
        app.add_middleware(IdempotencyMiddleware, db=self.engine)
        app.add_middleware(AuthenticationMiddleware, backend=HeaderBackend())
        app.add_middleware(SessionMiddleware, secret_key="of a test")
        self.starlette = app

    def test_users_and_guests_have_their_own_keys(self):
        clients = [TestClient(self.starlette, headers=headers) for headers in ({"X-User": "ada"}, {}, {})]
        for client in clients:
            client.get("/form")
        names = [client.post("/", data={"idempotency_key": "1", "what": "tea"}).text for client in [*clients, *clients]]
        self.assertEqual(names, ["ada", "", ""] * 2)
        self.assertEqual(self.orders(), ["tea"] * 3)


class Pages(Case):
    def test_an_order_can_be_paid_after_a_form_came_back_with_its_errors(self):
        class Card(wtforms.Form):
            card = wtforms.StringField(validators=[wtforms.validators.Length(4)])

        templates = Jinja2Templates(env=jinja2.Environment(loader=jinja2.DictLoader({"pay": "{{ form.card.errors }}"})))

        @self.app.post("/orders/{order}/pay")
        @once(key="order {order}")
        async def pay(request: Request, order: int, session: Annotated[Session, Depends(self.get_session)]):
            form = Card(await request.form())
            if form.validate():
                session.add(self.charge(form.card.data))
                session.commit()
            return templates.TemplateResponse(request, "pay", {"form": form})

        for card in ("1", "4242", "5555"):
            self.client.post("/orders/7/pay", data={"card": card})
        self.assertEqual(self.orders(), ["4242"])


if __name__ == "__main__":
    unittest.main()
