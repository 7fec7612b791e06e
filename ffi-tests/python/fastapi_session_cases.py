"""How @once treats the sessions that FastAPI dependencies provide. test_sqlalchemy.py runs this file."""

import asyncio
import sqlite3
import threading
import unittest
import uuid
from contextlib import closing, suppress
from typing import Annotated

import httpx
from databases import needs_postgres
from fastapi import BackgroundTasks, Depends, FastAPI, Request
from fastapi.responses import StreamingResponse
from fastapi.testclient import TestClient
from fastapi_app import Base, Case, Order
from sqlalchemy import create_engine, event, func, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool, StaticPool
from starlette.responses import PlainTextResponse

from onceflight.fastapi import IdempotencyMiddleware, once

import support  # noqa: F401 # finds the package
from capi import until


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

    def test_a_response_doesnt_wait_for_a_background_task(self):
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

    def test_a_response_isnt_stored_if_a_dependency_cant_commit(self):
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

    def test_a_failed_email_does_not_roll_back_the_order(self):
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

    def test_only_database_works_with_each_session_style(self):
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

    def test_a_tests_rollback_removes_the_records(self):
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

    @needs_postgres
    def test_asynchronous_sessions_over_postgres(self):
        self.use_postgres()
        self.check_async(create_async_engine(self.engine.url))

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


@needs_postgres
class SessionsOnPostgres(Case):
    def setUp(self):
        super().setUp()
        self.use_postgres(isolation_level="REPEATABLE READ")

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

    def test_waiting_for_the_provider_holds_no_connection(self):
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

    def test_a_streams_writes_commit_before_its_response(self):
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

    def test_a_generator_endpoint_is_rejected_when_decorated(self):
        with self.assertRaisesRegex(TypeError, "StreamingResponse"):
            once(lambda: (yield))


if __name__ == "__main__":
    unittest.main()
