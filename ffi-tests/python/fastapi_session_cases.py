"""Tests how @once treats the sessions that FastAPI dependencies provide."""

import asyncio
import sqlite3
import threading
import unittest
import uuid
from contextlib import closing, suppress
from typing import Annotated

import httpx
from databases import needs_postgres
from fastapi import BackgroundTasks, Depends, FastAPI, HTTPException, Request
from fastapi.responses import RedirectResponse, StreamingResponse
from fastapi.testclient import TestClient
from fastapi_app import Base, Case, Order
from sqlalchemy import create_engine, event, func, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool, StaticPool
from starlette.responses import PlainTextResponse

from onceflight.fastapi import IdempotencyMiddleware, once, provider_key

import support  # noqa: F401 # This puts the package on the path.
from capi import until


class Sessions(Case):
    """Each way of providing a session must result in one order and one stored response."""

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

    def test_a_dependency_may_commit_the_session(self):
        def get_session():
            session = Session(self.engine)
            try:
                yield session
                session.commit()
            finally:
                session.close()

        self.check(get_session)

    def test_a_dependency_may_begin_the_transaction(self):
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
            self.assertEqual([response.json() for response in self.twice(f"/{how}")], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["together", "a gift", "alone"])

    def test_background_tasks_see_the_committed_order(self):
        """``@app.middleware`` delays the response until the background tasks have finished."""
        app, found = FastAPI(), []

        @app.middleware("http")
        async def add_header(request, call_next):
            response = await call_next(request)
            response.headers["x-hurry"] = "yes"
            return response

        app.add_middleware(IdempotencyMiddleware)

        @app.post("/")
        @once
        def order(session: Annotated[Session, Depends(self.get_session)], tasks: BackgroundTasks):
            session.add(self.charge())
            session.commit()
            tasks.add_task(lambda: found.append(self.orders()))
            return "ordered"

        for _ in range(2):
            response = TestClient(app).post("/", headers={"Idempotency-Key": "1"})
            self.assertEqual((response.json(), response.headers["x-hurry"]), ("ordered", "yes"))
        self.assertEqual(found, [["tea"]])

    def test_a_response_doesnt_wait_for_a_background_task(self):
        has_response = threading.Event()

        def get_session():
            with Session(self.engine) as session, session.begin():
                yield session

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(get_session)], tasks: BackgroundTasks):
            session.add(self.charge())
            tasks.add_task(lambda: self.assertTrue(has_response.wait(60)))
            return "ordered"

        async def app(scope, receive, send):
            await self.app(scope, receive, lambda message: has_response.set() or send(message))

        self.client = TestClient(app)
        self.assertEqual(([response.json() for response in self.twice()], self.orders()), (["ordered"] * 2, ["tea"]))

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

    def test_a_307_is_stored_only_if_a_dependency_commits_the_order(self):
        def get_session(commits: bool):
            with Session(self.engine) as session:
                yield session
                if commits:
                    session.commit()

        @self.app.post("/{commits}")
        @once
        def order(session: Annotated[Session, Depends(get_session)]):
            session.add(self.charge())
            session.flush()
            return RedirectResponse("/ticket")

        replays = [self.twice(path)[1].headers.get("Idempotent-Replayed") for path in ("/true", "/false")]
        self.assertEqual((replays, self.orders()), (["true", None], ["tea"]))

    def test_a_failed_email_does_not_roll_back_the_order(self):
        for only_database in False, True:

            @self.app.post(f"/{only_database}")
            @once(only_database=only_database)
            def order(session: Annotated[Session, Depends(self.get_session)], tasks: BackgroundTasks):
                session.add(self.charge())
                session.commit()
                tasks.add_task(lambda: 1 / 0)
                return session.scalar(text("SELECT 'ordered'"))

            self.assertEqual([response.json() for response in self.twice(f"/{only_database}")], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["tea"] * 2)

    def test_a_dependency_keeps_the_sqlite_write_lock(self):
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

        self.assertEqual([response.json() for response in self.twice()], [True, True])

        others = ["INSERT INTO orders (what) VALUES ('in between')"]

        @event.listens_for(self.engine, "after_cursor_execute")
        def overtake(connection, cursor, sql, *_):
            if sql == "COMMIT" and others:
                with closing(sqlite3.connect(self.engine.url.database)) as other, other:
                    other.execute(others.pop())

        self.assertEqual(([response.status_code for response in self.twice()], len(self.charged)), ([503, 200], 2))

    def test_an_in_memory_database_and_a_pool_of_one_work(self):
        in_memory = create_engine("sqlite://", poolclass=StaticPool, connect_args={"check_same_thread": False})
        Base.metadata.create_all(in_memory)

        def get_user(session: Annotated[Session, Depends(self.get_session)]):
            return session.scalar(select(func.count(Order.id))) * 0

        @self.app.post("/")
        @once
        def order(user: Annotated[int, Depends(get_user)], session: Annotated[Session, Depends(self.get_session)]):
            session.add(new_order := self.charge())
            session.commit()
            return new_order.what

        for engine in in_memory, create_engine(self.url, pool_size=1, max_overflow=0, pool_timeout=1):
            self.engine = engine
            self.addCleanup(engine.dispose)
            self.assertEqual(([response.json() for response in self.twice()], self.orders()), (["tea"] * 2, ["tea"]))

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

    def test_the_session_is_found_in_a_repository(self):
        class Orders:
            def __init__(self, session: Annotated[Session, Depends(self.get_session)]):
                self.session = session

        @self.app.post("/")
        @once
        def order(orders: Annotated[Orders, Depends()]):
            orders.session.add(self.charge())
            orders.session.commit()
            return "ordered"

        self.assertEqual([response.json() for response in self.twice()], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["tea"])

    def test_a_tests_rollback_removes_the_records(self):
        """Applications commonly wrap each test in one transaction, and roll it back."""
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

            self.assertEqual([response.json() for response in self.twice()], ["ordered"] * 2)
            connection.rollback()
        self.assertEqual((self.orders(), self.charged), ([], ["tea"]))

    def test_async_sessions_work_on_sqlite(self):
        self.check_async(create_async_engine(self.url.replace("sqlite:", "sqlite+aiosqlite:")))

    def test_an_async_session_with_explicit_begin_holds_the_write_lock_until_the_endpoint_returns(self):
        engine = create_async_engine(self.url.replace("sqlite:", "sqlite+aiosqlite:"), poolclass=NullPool)
        event.listen(engine.sync_engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
        event.listen(engine.sync_engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))

        async def get_session():
            async with AsyncSession(engine) as session:
                yield session

        @self.app.post("/")
        @once
        async def order(session: Annotated[AsyncSession, Depends(get_session)], tasks: BackgroundTasks):
            await session.execute(select(Order))
            self.assertRaisesRegex(sqlite3.OperationalError, "locked", write, "another")
            tasks.add_task(write, "later")
            return "read"

        def write(what):
            with closing(sqlite3.connect(engine.url.database, timeout=0)) as other, other:
                other.execute("INSERT INTO orders (what) VALUES (?)", [what])

        self.assertEqual([self.post().json(), self.orders()], ["read", ["later"]])

    @needs_postgres
    def test_async_sessions_work_on_postgres(self):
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
            self.assertEqual([response.json() for response in self.twice()], ["ordered"] * 2)
            self.assertEqual([self.post("/database").status_code for _ in range(3)], [500, 200, 200])
            self.client.portal.call(engine.dispose)
        self.assertEqual(self.orders(), ["a customer", "a customer", "tea"])


class FailuresAfterTheResponse(Case):
    """A repeatable endpoint commits one row itself, and leaves another to its dependency."""

    def serve(self, *, task_error=None, dependency_error=None, commits_before_charge=False):
        def get_session():
            with Session(self.engine) as session:
                yield session
                if dependency_error:
                    raise dependency_error
                session.commit()

        def send_email():
            if task_error:
                raise task_error

        path = f"/{uuid.uuid4().hex}"

        @self.app.post(path)
        @once(lock="order", repeatable=True)
        def pay(request: Request, session: Annotated[Session, Depends(get_session)], tasks: BackgroundTasks):
            if commits_before_charge:
                session.add(Order(what="customer"))
                session.commit()
            self.charged.append(provider_key(request))
            session.add(Order(what="payment"))
            if not commits_before_charge:
                session.commit()
                session.add(Order(what="audit"))
            tasks.add_task(send_email)
            return "paid"

        return path

    def assert_rolled_back(self, path):
        self.assertEqual([response.status_code for response in self.twice(path)], [500, 500])
        self.assertEqual((self.orders(), len(set(self.charged))), ([], 1))

    def test_a_failed_task_leaves_a_committed_payment(self):
        for error in ConnectionRefusedError(), HTTPException(502):
            self.assertEqual([response.json() for response in self.twice(self.serve(task_error=error))], ["paid"] * 2)
        self.assertEqual((self.orders(), len(self.charged)), (["payment"] * 2, 2))

    def test_the_error_of_a_task_reaches_the_server(self):
        self.client = TestClient(self.app)
        self.assertRaises(ConnectionRefusedError, self.post, self.serve(task_error=ConnectionRefusedError()))

    def test_a_failed_task_confirms_no_payment_that_was_left_to_the_dependency(self):
        self.assert_rolled_back(self.serve(task_error=ConnectionRefusedError(), commits_before_charge=True))

    def test_a_failed_dependency_rolls_the_endpoint_back(self):
        self.assert_rolled_back(self.serve(dependency_error=ConnectionRefusedError()))


@needs_postgres
class SessionsOnPostgres(Case):
    def setUp(self):
        super().setUp()
        self.use_postgres(isolation_level="REPEATABLE READ")

    def send_concurrently(self, count):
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

            self.assertEqual([response.json() for response in self.twice(f"/{only_database}")], [True, True])

    def test_claims_succeed_while_the_pool_is_exhausted(self):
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

        self.assertEqual(self.send_concurrently(30), ["ordered"] * 30)

    def test_waiting_for_the_provider_holds_no_connection(self):
        at_the_bank = threading.Barrier(20)

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(self.get_session)]):
            at_the_bank.wait(60)
            return self.engine.pool.checkedout()

        self.assertEqual(self.send_concurrently(20), [0] * 20)

    def test_a_cancelled_request_blocks_its_key_only_if_the_endpoint_started(self):
        began, release = threading.Event(), threading.Event()

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(self.get_session)]):
            self.charged.append("tea")
            began.set()
            return release.wait(60)

        def is_waiting_for_lock():
            with self.engine.connect() as other:
                return other.scalar(text("SELECT count(*) FROM pg_locks WHERE NOT granted"))

        async def cancel(is_ready, unblock):
            async with httpx.AsyncClient(
                transport=httpx.ASGITransport(self.app), base_url="http://testserver"
            ) as client:
                sent = asyncio.ensure_future(client.post("/", headers={"Idempotency-Key": self.key}, json={}))
                await asyncio.to_thread(until, is_ready, "the request")
                sent.cancel()
                await asyncio.sleep(0)
                # Since AnyIO 4.17, a cancelled task waits for its thread.
                await asyncio.to_thread(unblock)
                await asyncio.wait([sent])

        def problem():
            return self.post().headers.get("Onceflight-Problem")

        def end_endpoint():
            self.assertEqual(problem(), "in-progress", "the endpoint's thread is still running")
            release.set()

        self.app.user_middleware[0].kwargs["wait"] = 0
        asyncio.run(cancel(began.is_set, end_endpoint))
        until(lambda: problem() == "outcome-unknown", "the end of the endpoint")
        self.key = "2"
        with self.engine.connect() as migration:
            migration.execute(text("LOCK TABLE onceflight_records"))
            asyncio.run(cancel(is_waiting_for_lock, migration.commit))
        self.assertEqual(len(self.charged), 1)
        until(lambda: problem() is None, "the release of the key")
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
            session.add(new_order := self.charge())
            await session.commit()
            await session.refresh(new_order)

            async def chunks():
                for _ in range(2):
                    yield new_order.what

            return StreamingResponse(chunks())

        self.assertEqual([response.text for response in self.twice()], ["teatea"] * 2)

    def test_a_streams_writes_commit_before_its_response(self):
        def sessions():
            with Session(self.engine) as session:
                yield session
                session.commit()

        @self.app.post("/")
        @once
        def order(session: Annotated[Session, Depends(sessions)]):
            def chunks():
                yield "one"
                session.add(self.charge())
                session.flush()
                yield "two"

            return StreamingResponse(chunks())

        self.assertEqual(([response.text for response in self.twice()], self.orders()), (["onetwo"] * 2, ["tea"]))

    def test_a_generator_endpoint_is_rejected_when_decorated(self):
        with self.assertRaisesRegex(TypeError, "StreamingResponse"):
            once(lambda: (yield))


if __name__ == "__main__":
    unittest.main()
