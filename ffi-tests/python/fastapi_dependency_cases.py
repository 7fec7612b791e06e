"""Tests how @once interacts with the dependencies of a FastAPI endpoint. test_sqlalchemy.py runs this file."""

import functools
import unittest
from typing import Annotated
from unittest import mock

from fastapi import APIRouter, Depends, Header, HTTPException, Request
from fastapi.testclient import TestClient
from fastapi_app import Case, Item, Order, User
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

from onceflight._once import leases
from onceflight._once.work import Work
from onceflight.fastapi import once, provider_key

from capi import Thread


class Clinic(Case):
    options = {"wait": 0}

    def setUp(self):
        super().setUp()
        self.Database = Annotated[Session, Depends(self.get_session)]
        self.after_check = self.after_commit = lambda: None

    def free_slot(self, slot: int):
        if self.orders():
            raise HTTPException(409, "taken")
        self.after_check()
        return slot

    def serve(self, above=lambda endpoint: endpoint, dependencies=(), **policy):
        router = APIRouter(dependencies=dependencies)

        @router.post("/slots/{slot}", status_code=201)
        @above
        @once(**policy)
        def book(free: Annotated[int, Depends(self.free_slot)], item: Item, session: self.Database, user: User):
            session.add(self.charge())
            session.commit()
            self.after_commit()
            return "booked"

        self.app.include_router(router)

    def book(self, key="1", **headers):
        client = TestClient(self.app, raise_server_exceptions=False)
        return client.post("/slots/7", json={}, headers={"Idempotency-Key": key, "X-User": "ada", **headers})


class Replays(Clinic):
    def check_replay(self):
        first, retry, other = self.book(), self.book(), self.book(**{"X-User": "bob"})
        self.assertEqual([(it.status_code, it.json()) for it in (first, retry)], [(201, "booked")] * 2)
        self.assertEqual((retry.headers["Idempotent-Replayed"], other.status_code), ("true", 409))

    def test_a_client_key_is_replayed_before_the_endpoints_checks(self):
        self.serve()
        self.check_replay()
        self.assertEqual(self.book("2").json(), {"detail": "taken"})

    def test_a_routes_key_is_replayed_before_the_endpoints_checks(self):
        self.serve(key="slot {slot}")
        self.check_replay()

    def test_a_request_with_a_lock_is_replayed_before_the_endpoints_checks(self):
        self.serve(lock="slot {slot}", repeatable=True)
        self.check_replay()

    def test_a_retry_of_a_running_request_is_in_progress_rather_than_taken(self):
        retries = []
        self.after_commit = lambda: retries.append(Thread(self.book).result())
        self.serve()
        self.book()
        self.assertEqual(retries[0].headers["Onceflight-Problem"], "in-progress")

    def test_a_response_is_replayed_after_a_crash_that_follows_its_commit(self):
        self.serve(atomic=True)
        with mock.patch.object(leases, "LEASE", -1), mock.patch.object(leases, "scheduler"):
            with mock.patch.object(Work, "_settle", lambda work, *_: work._lease.end()):
                self.book()
        self.assertEqual(self.book().json(), "booked")

    def test_the_routes_dependencies_come_before_a_replay(self):
        def permission(x_token: Annotated[str, Header()]):
            if x_token != "valid":
                raise HTTPException(403)

        self.serve(dependencies=[Depends(permission)])
        statuses = [self.book(**{"X-Token": token}).status_code for token in ("valid", "revoked", "valid")]
        self.assertEqual(statuses, [201, 403, 201])
        self.assertNotIn("booked", self.book().text, "FastAPI skips a dependency whose header is missing")

    def test_a_decorator_above_once_comes_before_a_replay(self):
        def permission(endpoint):
            @functools.wraps(endpoint)
            async def checked(**names):
                if self.charged:
                    raise HTTPException(403)
                return await endpoint(**names)

            return checked

        self.free_slot = lambda slot: slot
        self.serve(above=permission)
        self.assertEqual([self.book().status_code for _ in range(2)], [201, 403])

    def test_a_routes_key_without_a_user_is_replayed_only_after_the_endpoints_checks(self):
        def get_account(x_token: Annotated[str, Header()] = ""):
            if x_token != "valid":
                raise HTTPException(401)

        @self.app.post("/slots/{slot}")
        @once(key="slot {slot}")
        def book(slot: int, account: Annotated[None, Depends(get_account)], session: self.Database):
            self.charged.append(slot)
            return "receipt"

        statuses = [self.book(**{"X-Token": token}).status_code for token in ("valid", "", "valid")]
        self.assertEqual((statuses, self.charged), ([200, 401, 200], [7]))

    def test_the_session_is_found_inside_a_repository(self):
        class Slots:
            def __init__(_, session: self.Database):
                _.session = session

        class Api:
            @once
            def book(api, free: Annotated[int, Depends(self.free_slot)], slots: Annotated[Slots, Depends()]):
                slots.session.add(self.charge())
                slots.session.commit()
                return "booked"

        self.app.post("/slots/{slot}")(Api().book)
        self.assertEqual([self.book().json() for _ in range(2)], ["booked"] * 2)


class Locks(Clinic):
    def overtake_once(self, send):
        self.after_check = lambda: None
        self.assertLess(Thread(send).result().status_code, 300)

    def test_a_check_that_ran_before_the_previous_holder_finished_is_not_trusted(self):
        self.serve(lock="slot {slot}", repeatable=True)
        self.after_check = lambda: self.overtake_once(lambda: self.book("2"))
        self.assertEqual([self.book().status_code for _ in range(2)], [503, 409])
        self.assertEqual(len(self.orders()), 1)

    def test_an_async_session_is_reloaded_once_the_lock_is_acquired(self):
        engine = create_async_engine(self.url.replace("sqlite", "sqlite+aiosqlite", 1), poolclass=NullPool)
        with Session(self.engine) as session, session.begin():
            session.add(Order(id=1, what="unpaid"))

        async def get_session():
            async with AsyncSession(engine) as session:
                yield session

        Database = Annotated[AsyncSession, Depends(get_session)]

        async def get_account(session: Database):
            account = await session.get(Order, 1)
            self.after_check()
            return account

        @self.app.post("/slots/7")
        @once(lock="account {user.id}", repeatable=True)
        async def pay(request: Request, user: Annotated[Order, Depends(get_account)], session: Database):
            if user.what == "unpaid":
                self.charged.append(provider_key(request))
                user.what = "paid"
                await session.commit()

        self.after_check = lambda: self.overtake_once(lambda: self.book("2"))
        self.assertEqual((self.book().status_code, len(self.charged), self.orders()), (200, 1, ["paid"]))


if __name__ == "__main__":
    unittest.main()
