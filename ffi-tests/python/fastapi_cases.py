"""FastAPI and Starlette with @once, in one process. test_fastapi.py runs it where these are installed."""

import asyncio
import contextvars
import os
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import unittest
import uuid
import warnings
from contextlib import closing, suppress
from typing import Annotated, Optional
from unittest import mock

import anyio
import flask_cases
import httpx
import jinja2
import wtforms
from fastapi import BackgroundTasks, Depends, FastAPI, File, Form, HTTPException, Request, UploadFile
from fastapi.responses import HTMLResponse, RedirectResponse, StreamingResponse
from fastapi.testclient import TestClient
from pay_once import PayOnce
from pydantic import BaseModel
from sqlalchemy import create_engine, event, func, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy.pool import NullPool, StaticPool
from starlette.applications import Starlette
from starlette.authentication import AuthCredentials, AuthenticationBackend, SimpleUser
from starlette.middleware.authentication import AuthenticationMiddleware
from starlette.middleware.sessions import SessionMiddleware
from starlette.responses import PlainTextResponse
from starlette.routing import Route
from starlette.templating import Jinja2Templates

import onceflight.sqlalchemy
from onceflight._once.work import Work
from onceflight.fastapi import IdempotencyMiddleware, idempotency_key, once

import support  # noqa: F401 # finds the package
from capi import until

HTML = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    what: Mapped[str]


class Item(BaseModel):
    what: str = "tea"


class Customer:
    def __init__(self, number):
        self.id = number


def get_current_user(request: Request):
    return Customer(int(request.headers.get("x-user", 1)))


User = Annotated[Customer, Depends(get_current_user)]


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.url = f"sqlite:///{folder.name}/shop.db"
        self.engine = create_engine(self.url)
        self.addCleanup(self.engine.dispose)
        Base.metadata.create_all(self.engine)
        self.charged = []
        self.app = FastAPI()
        self.app.add_middleware(IdempotencyMiddleware)
        self.client = TestClient(self.app, raise_server_exceptions=False, follow_redirects=False)
        self.key = "1"

    def get_session(self):
        with Session(self.engine) as session:
            yield session

    def charge(self, what="tea"):
        self.charged.append(what)
        return Order(what=what)

    def orders(self):
        with Session(self.engine) as session:
            return list(session.scalars(select(Order.what).order_by(Order.id)))

    def post(self, path="/", key="", accept="*/*", user=1, **options):
        headers = {"Idempotency-Key": key or self.key, "Accept": accept, "X-User": str(user)}
        return self.client.post(path, headers=headers, **(options or {"json": {}}))

    def twice(self, path="/", **options):
        self.key += "1"
        return [self.post(path, **options) for _ in range(2)]


class Site(PayOnce, Case):
    answer, stream = PlainTextResponse, StreamingResponse

    def serve(self, view, **terms):
        def endpoint(
            number: int,
            what: Annotated[str, Form()],
            session: Annotated[Session, Depends(self.get_session)],
            file: Annotated[Optional[UploadFile], File()] = None,
        ):
            self.session = session
            return view(file.file.read().decode() if file else what)

        name = uuid.uuid4().hex
        self.app.post(f"/{name}/{{number}}")(once(**terms)(endpoint))
        return f"/{name}/7"

    def send(self, path, headers, fields, file):
        answer = self.client.post(path, data=fields, files=file and {"file": ("a.txt", file)}, headers=headers)
        return answer.status_code, answer.headers, answer.text

    def show_form(self):
        @self.app.get("/")
        def form(request: Request):
            return HTMLResponse(idempotency_key(request), headers={"Cache-Control": "public, max-age=60"})

        page = self.client.get("/")
        return page.headers, page.text

    def add(self, what):
        self.session.add(self.charge(what))
        self.session.commit()

    def redirect(self, path):
        return RedirectResponse(path, 302)

    def deny(self):
        raise HTTPException(403)

    def staff(self, name, *arguments, **names):
        with Session(self.engine) as session, session.begin():
            return getattr(onceflight.sqlalchemy, name)(session, *arguments, **names)

    def sql(self, query):
        with self.engine.connect() as connection:
            return connection.execute(text(query)).all()


class Endpoints(Case):
    def setUp(self):
        super().setUp()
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

        @self.app.post("/orders/{number}/pay")
        @once(key="order {number}")
        def pay(number: int, card: Annotated[str, Form()], user: User, session: Database):
            if card == "empty":
                raise HTTPException(402, "declined")
            session.add(self.charge(f"{number} by {card}"))
            session.commit()
            return RedirectResponse(f"/orders/{number}", 303)

        @self.app.get("/form")
        def form(request: Request):
            return HTMLResponse(idempotency_key(request), headers={"Cache-Control": "public", "Surrogate-Control": "x"})

        @self.app.post("/plain")
        def plain(session: Database):
            session.add(self.charge())
            session.commit()

    def test_no_cache_shares_a_page_with_a_key(self):
        headers = self.client.get("/form").headers
        self.assertEqual((headers["Cache-Control"], "Surrogate-Control" in headers), ("private", False))

    def test_an_order_is_executed_once(self):
        for path, status in (("/", 201), ("/async", 200)):
            first, second = self.twice(path, json={"what": path})
            self.assertEqual((first.status_code, first.json()), (status, {"what": path}))
            self.assertEqual((second.status_code, second.json()), (status, {"what": path}))
            self.assertNotIn("idempotent-replayed", first.headers)
            self.assertEqual(second.headers["idempotent-replayed"], "true")
            self.assertEqual(self.post(path, json={"what": "another"}).status_code, 422)
        self.assertEqual(self.orders(), ["/", "/async"])
        self.assertEqual(self.mailed, [["/"]])  # tasks find the order, and run once

    def test_two_at_once_are_one(self):
        entered, go = threading.Event(), threading.Event()

        @self.app.post("/slow")
        @once
        def slow(session: Annotated[Session, Depends(self.get_session)]):
            entered.set()
            go.wait(60)
            session.add(self.charge())
            session.commit()
            return "ordered"

        self.post("/plain")
        self.post()  # makes the tables

        async def both():
            transport = httpx.ASGITransport(self.app)
            async with httpx.AsyncClient(transport=transport, base_url="http://test") as client:
                sent = [
                    asyncio.ensure_future(client.post("/slow", headers={"Idempotency-Key": "1"})) for _ in range(60)
                ]
                await asyncio.to_thread(entered.wait, 60)
                # More than there are threads: those that wait hold none.
                self.assertEqual((await client.get("/form")).status_code, 200)
                await asyncio.to_thread(go.set)
                return [answer.json() for answer in await asyncio.gather(*sent)]

        self.assertEqual(asyncio.run(both()), ["ordered"] * 60)
        self.assertEqual(self.orders(), ["tea"] * 3)

    def test_the_thread_that_gets_the_key_goes_straight_on_to_the_endpoint(self):
        """A worker that dies in between leaves an unknown outcome. A time limit that has passed leaves none."""
        claim, claimed, limits = Work.claim, contextvars.ContextVar("claimed"), []

        def claims(work):
            claim(work)
            claimed.set(True)  # each call in a thread has a copy of the request's context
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

    def test_an_endpoint_meets_the_error_of_reading_its_body_itself(self):
        @self.app.post("/limit")
        @once
        async def limit(request: Request, session: Annotated[Session, Depends(self.get_session)]):
            try:
                await request.body()
            except HTTPException as error:
                return error.status_code

        async def refuse():
            raise HTTPException(413)

        async def limited(scope, receive, send):
            await self.app(scope, refuse, send)

        self.client = TestClient(limited)
        self.assertEqual(self.post("/limit").json(), 413)

    def test_users_have_their_own_keys(self):
        for user in (1, 2, 1, 2):
            self.post(user=user)
        self.assertEqual(len(self.orders()), 2)

    def test_the_documentation_has_the_header(self):
        paths = self.client.get("/openapi.json").json()["paths"]
        self.assertEqual([it["name"] for it in paths["/"]["post"]["parameters"]], ["Idempotency-Key"])
        self.assertNotIn("parameters", paths["/plain"]["post"])
        self.assertEqual([it["name"] for it in paths["/orders/{number}/pay"]["post"]["parameters"]], ["number"])

    def test_a_database_that_is_away_is_unavailable(self):
        with socket.socket() as closed, self.assertLogs("onceflight.sqlalchemy"):
            closed.bind(("127.0.0.1", 0))
            self.engine = create_engine(f"postgresql+psycopg://shop@127.0.0.1:{closed.getsockname()[1]}/shop")
            answer = self.post()
        self.assertEqual((answer.status_code, answer.headers["Onceflight-Problem"]), (503, "unavailable"))
        self.assertEqual(self.charged, [])

    def test_an_endpoint_can_be_called_by_itself(self):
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

        self.assertEqual([answer.json() for answer in self.twice("/path")], ["/path"] * 2)

    def test_endpoints_of_one_factory_are_told_that_they_share_keys(self):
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
        with self.assertWarnsRegex(RuntimeWarning, "payable.<locals>.pay, and share their keys"):
            self.post("/invoice/7")

    def test_an_endpoint_that_moves_keeps_its_keys_and_two_of_one_name_stay_apart(self):
        def deploy(*places):
            app = FastAPI()
            app.add_middleware(IdempotencyMiddleware, db=self.engine)
            for module, path in places:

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

    def test_an_endpoint_reads_its_body_in_its_own_way(self):
        @self.app.post("/reads/{how}")
        @once
        async def reads(how: str, request: Request, session: Annotated[Session, Depends(self.get_session)]):
            if how == "bytes":
                return len(await request.body()) > 2 << 20
            return len((await request.form(max_part_size=3 << 20))["drawing"]) == 2 << 20

        for how in "bytes", "form":
            first, second = self.twice(f"/reads/{how}", files={"drawing": (None, "x" * (2 << 20))})
            self.assertEqual((first.json(), second.headers["idempotent-replayed"]), (True, "true"))
            self.assertEqual(self.post(f"/reads/{how}", files={"drawing": (None, "y")}).status_code, 422)

    def test_mistakes_are_named(self):
        bare = FastAPI()
        bare.post("/")(once(lambda: "ordered"))
        above = FastAPI()
        above.add_middleware(IdempotencyMiddleware)
        once(above.post("/")(lambda: "ordered"))
        nowhere = FastAPI()
        nowhere.add_middleware(IdempotencyMiddleware)
        nowhere.post("/")(once(lambda: "ordered"))
        for app, error in (
            (bare, r"add_middleware\(IdempotencyMiddleware\)"),
            (above, "below the decorator with the route"),
            (nowhere, "Give the endpoint its session"),
        ):
            with self.assertRaisesRegex(RuntimeError, error):
                TestClient(app).post("/", headers={"Idempotency-Key": "1"})


class Sessions(Case):
    """However an application makes its sessions, an order is there once, with its answer."""

    def check(self, get_session):
        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(get_session)]):
            session.scalars(select(Order)).all()
            order = self.charge()
            session.add(order)
            session.flush()
            return f"order {order.id}"

        first, second = self.twice()
        self.assertEqual((first.json(), second.json()), ("order 1", "order 1"))
        self.assertEqual(self.orders(), ["tea"])

    def test_a_dependency_commits(self):
        def get_session():
            session = Session(self.engine)
            try:
                yield session
                session.commit()
            finally:
                session.close()

        self.check(get_session)

    def test_a_dependency_begins(self):
        def get_session():
            with Session(self.engine) as session, session.begin():
                session.scalar(select(func.count(Order.id)))
                yield session

        self.check(get_session)

    def test_a_savepoint_ends_before_a_dependency_commits(self):
        def get_session():
            with Session(self.engine) as session:
                yield session
                session.commit()

        @self.app.post("/{how}")
        @once
        def order(how: str, session: Annotated[Session, Depends(get_session)]):
            session.add(self.charge(how))
            session.flush()
            with session.begin_nested() as savepoint:
                session.add(self.charge("a gift"))
                session.flush()
                if how == "alone":
                    savepoint.rollback()
            return "ordered"

        for how in ("together", "alone"):
            self.assertEqual([answer.json() for answer in self.twice(f"/{how}")], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["together", "a gift", "alone"])

    def test_background_tasks_find_the_order(self):
        """Also behind a function of ``@app.middleware``, which holds an answer back until they are done."""
        app, found = FastAPI(), []

        @app.middleware("http")
        async def hurry(request, call_next):
            answer = await call_next(request)
            answer.headers["x-hurry"] = "yes"
            return answer

        app.add_middleware(IdempotencyMiddleware)

        @app.post("/")
        @once
        def order(session: Annotated[Session, Depends(self.get_session)], tasks: BackgroundTasks):
            session.add(self.charge())
            session.commit()
            tasks.add_task(lambda: found.append(self.orders()))
            return "ordered"

        for _ in range(2):
            answer = TestClient(app).post("/", headers={"Idempotency-Key": "1"})
            self.assertEqual((answer.json(), answer.headers["x-hurry"]), ("ordered", "yes"))
        self.assertEqual(found, [["tea"]])

    def test_an_answer_doesnt_wait_for_a_background_task(self):
        has_answer = threading.Event()

        def get_session():
            with Session(self.engine) as session, session.begin():
                yield session

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(get_session)], tasks: BackgroundTasks):
            session.add(self.charge())
            tasks.add_task(lambda: self.assertTrue(has_answer.wait(60)))
            return "ordered"

        async def app(scope, receive, send):
            await self.app(scope, receive, lambda message: has_answer.set() or send(message))

        self.client = TestClient(app)
        self.assertEqual(([answer.json() for answer in self.twice()], self.orders()), (["ordered"] * 2, ["tea"]))

    def test_an_answer_isnt_kept_if_a_dependency_cant_commit(self):
        def get_session(how: str):
            with Session(self.engine) as session:
                session.add(Order(what=how))
                session.flush()
                yield session
                event.listen(session, "before_commit", lambda _: 1 / 0)
                with suppress(ZeroDivisionError if how == "quiet" else ()):
                    session.commit()

        @self.app.post("/{how}")
        @once
        def order(session: Annotated[Session, Depends(get_session)]):
            return "ordered"

        for how in "loud", "quiet":
            self.assertEqual(self.twice(f"/{how}")[1].headers["Onceflight-Problem"], "outcome-unknown")

    def test_a_mail_that_fails_undoes_no_order(self):
        for only_database in False, True:

            @self.app.post(f"/{only_database}")
            @once(only_database=only_database)
            def order(session: Annotated[Session, Depends(self.get_session)], tasks: BackgroundTasks):
                session.add(self.charge())
                session.commit()
                tasks.add_task(lambda: 1 / 0)
                return session.scalar(text("SELECT 'ordered'"))

            self.assertEqual([answer.json() for answer in self.twice(f"/{only_database}")], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["tea"] * 2)

    def test_a_dependency_keeps_the_lock_of_sqlite(self):
        def is_locked():
            with closing(sqlite3.connect(self.engine.url.database, timeout=0)) as other:
                try:
                    return not other.execute("BEGIN IMMEDIATE")
                except sqlite3.OperationalError:
                    return True

        def lock(session: Annotated[Session, Depends(self.get_session)]):
            session.execute(text("BEGIN IMMEDIATE"))

        @self.app.post("/", dependencies=[Depends(lock)])
        @once
        def order(session: Annotated[Session, Depends(self.get_session)]):
            self.charge()
            return is_locked()

        self.assertEqual([answer.json() for answer in self.twice()], [True, True])

        others = ["INSERT INTO orders (what) VALUES ('in between')"]

        @event.listens_for(self.engine, "after_cursor_execute")
        def overtake(connection, cursor, sql, *_):
            if sql == "COMMIT" and others:
                with closing(sqlite3.connect(self.engine.url.database)) as other, other:
                    other.execute(others.pop())

        self.assertEqual(([answer.status_code for answer in self.twice()], len(self.charged)), ([503, 200], 2))

    def test_in_memory_and_with_a_pool_of_one(self):
        in_memory = create_engine("sqlite://", poolclass=StaticPool, connect_args={"check_same_thread": False})
        Base.metadata.create_all(in_memory)

        def get_user(session: Annotated[Session, Depends(self.get_session)]):
            return session.scalar(select(func.count(Order.id))) * 0

        @self.app.post("/")
        @once
        def order(user: Annotated[int, Depends(get_user)], session: Annotated[Session, Depends(self.get_session)]):
            session.add(made := self.charge())
            session.commit()
            return made.what

        for engine in in_memory, create_engine(self.url, pool_size=1, max_overflow=0, pool_timeout=1):
            self.engine = engine
            self.assertEqual(([answer.json() for answer in self.twice()], self.orders()), (["tea"] * 2, ["tea"]))

    def test_only_the_database_in_each_style(self):
        def commits():
            with Session(self.engine) as session:
                yield session
                session.commit()

        def begins():
            with Session(self.engine) as session, session.begin():
                yield session

        def write(session, style):
            if style == "block":
                with session.begin():
                    session.add(self.charge(style))
                return
            session.add(self.charge(style))
            session.commit() if style in ("view", "closes") else session.flush()
            if style == "closes":
                session.close()

        for style in "view", "block", "closes", "commits", "begins":

            @self.app.post(f"/{style}")
            @once(only_database=True)
            def order(
                request: Request,
                session: Annotated[
                    Session, Depends({"commits": commits, "begins": begins}.get(style, self.get_session))
                ],
            ):
                write(session, request.url.path[1:])
                if len(self.charged) == 1:
                    raise ValueError
                return PlainTextResponse("", 503 if len(self.charged) == 2 else 200)

            with self.subTest(style):
                self.charged.clear()
                self.assertEqual([self.post(f"/{style}").status_code for _ in range(4)], [500, 503, 200, 200])
                self.assertEqual(self.orders().count(style), 1)

    def test_a_repository_has_the_session(self):
        class Orders:
            def __init__(self, session: Annotated[Session, Depends(self.get_session)]):
                self.session = session

        @self.app.post("/")
        @once
        def order(orders: Annotated[Orders, Depends()]):
            orders.session.add(self.charge())
            orders.session.commit()
            return "ordered"

        self.assertEqual([answer.json() for answer in self.twice()], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["tea"])

    def test_a_test_rolls_all_back(self):
        """The usual recipe for tests: one transaction around everything."""
        with self.engine.connect() as connection:
            connection.begin()
            connection.exec_driver_sql("INSERT INTO orders (what) VALUES ('before')")

            def get_session():
                with Session(connection, join_transaction_mode="create_savepoint") as session:
                    yield session
                    session.commit()

            @self.app.post("/")
            @once
            def order(session: Annotated[Session, Depends(get_session)]):
                session.add(self.charge())
                session.commit()
                return "ordered"

            self.assertEqual([answer.json() for answer in self.twice()], ["ordered"] * 2)
            connection.rollback()
        self.assertEqual((self.orders(), self.charged), ([], ["tea"]))

    def test_asynchronous_sessions(self):
        self.check_async(create_async_engine(self.url.replace("sqlite:", "sqlite+aiosqlite:")))

    def test_an_asynchronous_session_that_says_begin_has_the_lock_from_its_first_write(self):
        engine = create_async_engine(self.url.replace("sqlite:", "sqlite+aiosqlite:"), poolclass=NullPool)
        event.listen(engine.sync_engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
        event.listen(engine.sync_engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))

        async def get_session():
            async with AsyncSession(engine) as session:
                yield session

        @self.app.post("/")
        @once
        async def order(session: Annotated[AsyncSession, Depends(get_session)]):
            await session.execute(select(Order))
            with closing(sqlite3.connect(engine.url.database, timeout=0)) as other, other:
                other.execute("INSERT INTO orders (what) VALUES ('another'), ('a third')")
            seen = (await session.scalars(select(Order.what))).all()
            await session.execute(text("DELETE FROM orders RETURNING id").columns(Order.id))
            await session.rollback()
            return seen

        self.assertEqual([self.post().json(), self.orders()], [["another", "a third"]] * 2)

    def test_asynchronous_sessions_over_postgres(self):
        if "ONCEFLIGHT_TEST_POSTGRES" not in os.environ:
            self.skipTest("no Postgres")
        url = flask_cases.postgres(self)
        self.engine = create_engine(url)
        self.addCleanup(self.engine.dispose)
        Base.metadata.create_all(self.engine)
        self.check_async(create_async_engine(url))

    def check_async(self, engine):
        async def get_session():
            async with AsyncSession(engine) as session:
                yield session

        async def get_current_user(session: Annotated[AsyncSession, Depends(get_session)]):
            return (await session.scalars(select(Order).where(Order.id == 1))).one()

        with Session(self.engine) as session:
            session.add(Order(what="a customer"))
            session.commit()

        @self.app.post("/")
        @once
        async def order(
            user: Annotated[Order, Depends(get_current_user)], session: Annotated[AsyncSession, Depends(get_session)]
        ):
            session.add(self.charge(user.what))
            await session.commit()
            return "ordered"

        @self.app.post("/database")
        @once(only_database=True)
        async def only_database(session: Annotated[AsyncSession, Depends(get_session)]):
            async with session.begin():
                session.add(self.charge())
            return 1 / (len(self.charged) - 2)

        with self.client:
            self.assertEqual([answer.json() for answer in self.twice()], ["ordered"] * 2)
            self.assertEqual([self.post("/database").status_code for _ in range(3)], [500, 200, 200])
            self.client.portal.call(engine.dispose)
        self.assertEqual(self.orders(), ["a customer", "a customer", "tea"])


@unittest.skipUnless("ONCEFLIGHT_TEST_POSTGRES" in os.environ, "no Postgres")
class OnPostgres(Case):
    def setUp(self):
        super().setUp()
        self.engine = create_engine(flask_cases.postgres(self), isolation_level="REPEATABLE READ")
        self.addCleanup(self.engine.dispose)
        Base.metadata.create_all(self.engine)

    def all_at_once(self, count):
        async def send():
            async with httpx.AsyncClient(transport=httpx.ASGITransport(self.app), base_url="http://test") as client:
                keys = [{"Idempotency-Key": str(uuid.uuid4())} for _ in range(count)]
                return [it.json() for it in await asyncio.gather(*(client.post("/", headers=key) for key in keys))]

        return asyncio.run(send())

    def test_the_endpoint_has_the_transaction_of_its_dependencies(self):
        what = text("SELECT pg_backend_pid(), txid_current(), current_setting('search_path')")

        def prepare(session: Annotated[Session, Depends(self.get_session)]):
            session.execute(text("SET LOCAL search_path = pg_catalog"))
            return session.execute(what).one()

        for only_database in False, True:

            @self.app.post(f"/{only_database}")
            @once(only_database=only_database)
            def order(
                before: Annotated[tuple, Depends(prepare)], session: Annotated[Session, Depends(self.get_session)]
            ):
                is_the_same = session.execute(what).one() == before
                session.commit()
                return is_the_same

            self.assertEqual([answer.json() for answer in self.twice(f"/{only_database}")], [True, True])

    def test_requests_that_hold_the_whole_pool_get_their_keys(self):
        whole_pool = threading.Barrier(15)

        def get_user(session: Annotated[Session, Depends(self.get_session)]):
            session.scalar(select(1))
            whole_pool.wait(60)
            return 1

        @self.app.post("/")
        @once
        def order(user: Annotated[int, Depends(get_user)], session: Annotated[Session, Depends(self.get_session)]):
            session.add(self.charge())
            session.commit()
            return "ordered"

        self.assertEqual(self.all_at_once(30), ["ordered"] * 30)

    def test_nobody_who_waits_for_a_bank_holds_a_connection(self):
        at_the_bank = threading.Barrier(20)

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(self.get_session)]):
            at_the_bank.wait(60)
            return self.engine.pool.checkedout()

        self.assertEqual(self.all_at_once(20), [0] * 20)

    def test_a_request_that_is_cancelled(self):
        began, go = threading.Event(), threading.Event()

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(self.get_session)]):
            self.charged.append("tea")
            began.set()
            return go.wait(60)

        def waits():
            with self.engine.connect() as other:
                return other.scalar(text("SELECT count(*) FROM pg_locks WHERE NOT granted"))

        async def cancel(has_come):
            async with httpx.AsyncClient(
                transport=httpx.ASGITransport(self.app), base_url="http://testserver"
            ) as client:
                sent = asyncio.ensure_future(client.post("/", headers={"Idempotency-Key": self.key}, json={}))
                await asyncio.to_thread(until, has_come, "the request")
                sent.cancel()
                await asyncio.wait([sent])

        def problem():
            return self.post().headers.get("Onceflight-Problem")

        self.app.user_middleware[0].kwargs["wait"] = 0
        asyncio.run(cancel(began.is_set))
        self.assertEqual(problem(), "in-progress", "its thread goes on")
        go.set()
        until(lambda: problem() == "outcome-unknown", "its end")
        self.key = "2"
        with self.engine.begin() as migration:
            migration.execute(text("LOCK TABLE onceflight_records"))
            asyncio.run(cancel(waits))
        until(lambda: problem() is None, "that a key is free whose endpoint never began")
        self.assertEqual(len(self.charged), 2)


class Anybody(AuthenticationBackend):
    async def authenticate(self, connection):
        name = connection.headers.get("x-user")
        return (AuthCredentials(), SimpleUser(name)) if name else None


class OfStarlette(Case):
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
        app.add_middleware(AuthenticationMiddleware, backend=Anybody())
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


class Packages(unittest.TestCase):
    def test_each_needs_only_its_own_framework(self):
        others = {
            "flask",
            "flask_login",
            "flask_wtf",
            "django",
            "fastapi",
            "starlette",
            "greenlet",
            "alembic",
            "jinja2",
            "sqlalchemy",
        }
        for name, needs in {
            "django": {"django"},
            "flask": {"flask", "jinja2", "sqlalchemy"},
            "fastapi": {"fastapi", "starlette", "sqlalchemy"},
            "starlette": {"starlette", "sqlalchemy"},
            "sqlalchemy": {"sqlalchemy"},
            "wsgi": set(),
            "asgi": set(),
        }.items():
            script = f"import sys; sys.modules.update(dict.fromkeys({others - needs})); import onceflight.{name}"
            ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
            self.assertEqual(ran.returncode, 0, ran.stderr)


class Streams(Case):
    def test_a_stream_reads_the_objects_of_its_endpoint(self):
        engine = create_async_engine(self.url.replace("sqlite", "sqlite+aiosqlite"), poolclass=NullPool)

        async def sessions():
            async with AsyncSession(engine, expire_on_commit=False) as session:
                yield session

        @self.app.post("/")
        @once
        async def order(session: Annotated[AsyncSession, Depends(sessions)]):
            session.add(made := self.charge())
            await session.commit()
            await session.refresh(made)

            async def pieces():
                for _ in range(2):
                    yield made.what

            return StreamingResponse(pieces())

        self.assertEqual([answer.text for answer in self.twice()], ["teatea"] * 2)

    def test_what_a_stream_writes_commits_before_its_answer(self):
        def sessions():
            with Session(self.engine) as session:
                yield session
                session.commit()

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(sessions)]):
            def pieces():
                yield "one"
                session.add(self.charge())
                session.flush()
                yield "two"

            return StreamingResponse(pieces())

        self.assertEqual(([answer.text for answer in self.twice()], self.orders()), (["onetwo"] * 2, ["tea"]))

    def test_an_endpoint_that_yields_is_refused_at_the_start(self):
        with self.assertRaisesRegex(TypeError, "StreamingResponse"):
            once(lambda: (yield))


if __name__ == "__main__":
    unittest.main()
