"""Tests how @once interacts with the dependencies of a FastAPI endpoint."""

import functools
import threading
import time
import unittest
from contextlib import contextmanager
from typing import Annotated
from unittest import mock

from databases import needs_postgres
from fastapi import APIRouter, Depends, Header, HTTPException, Request
from fastapi.testclient import TestClient
from fastapi_app import Case, Item, Order, User
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

from onceflight._common import clock
from onceflight._once import attempts, leases
from onceflight._once.records import Records
from onceflight._once.work import Work
from onceflight.fastapi import once, provider_key

from capi import PATIENCE, Thread


@contextmanager
def wrong_clock(seconds):
    correct = clock.wall

    def wrong():
        return correct() + seconds

    with mock.patch.object(clock, "wall", wrong), mock.patch.object(time, "time", wrong):
        yield


class Clinic(Case):
    options = {"wait": 0}

    def setUp(self):
        super().setUp()
        self.Database = Annotated[Session, Depends(self.get_session)]
        self.after_check = lambda: None

    def free_slot(self, slot: int):
        if self.orders():
            raise HTTPException(409, "taken")
        self.after_check()
        return slot

    def serve(self, above=lambda endpoint: endpoint, dependencies=(), check=None, **policy):
        router = APIRouter(dependencies=dependencies)
        Free = Annotated[int, Depends(check or self.free_slot)]

        @router.post("/slots/{slot}", status_code=201)
        @above
        @once(**policy)
        def book(free: Free, slot: int, item: Item, session: self.Database, user: User):
            session.add(self.charge())
            session.commit()
            return "booked"

        self.app.include_router(router)

    def book(self, key="1", **headers):
        client = TestClient(self.app, raise_server_exceptions=False)
        return client.post("/slots/7", json={}, headers={"Idempotency-Key": key, "X-User": "ada", **headers})


class Replays(Clinic):
    def setUp(self):
        super().setUp()
        self.free_slot = lambda slot: slot

    def test_a_dependency_can_reject_the_retry_of_any_kind_of_key(self):
        for policy in {}, {"key": "slot {slot}"}, {"lock": "slot {slot}", "repeatable": True}:
            with self.subTest(**policy):
                super().setUp()
                self.free_slot = mock.Mock(side_effect=[7, HTTPException(403), 7])
                self.serve(check=lambda: self.free_slot(), **policy)
                first, rejected, retry = [self.book() for _ in range(3)]
                self.assertEqual((first.json(), rejected.status_code, retry.json()), ("booked", 403, "booked"))
                self.assertEqual(len(self.charged), 1)

    def test_dependencies_run_in_their_declared_order(self):
        calls = []

        def dependency(name, result=lambda: None):
            return Depends(lambda: calls.append(name) or result())

        tenant, role = dependency("tenant"), dependency("role")
        database, customer = dependency("session", lambda: Session(self.engine)), dependency("user", lambda: "ada")

        @self.app.post("/slots/7")
        @once
        def book(first=tenant, session=database, second=role, user=customer):
            return "booked"

        self.assertEqual([self.book().headers.get("Idempotent-Replayed") for _ in range(2)], [None, "true"])
        self.assertEqual(calls, ["tenant", "session", "role", "user"] * 2)

    def test_a_body_that_a_dependency_streams_is_still_compared(self):
        async def upload(request: Request):
            return b"".join([chunk async for chunk in request.stream()]).decode()

        @self.app.post("/")
        @once
        def store(text: Annotated[str, Depends(upload)], session: self.Database):
            return text

        first, other = self.post(content="tea"), self.post(content="rum")
        self.assertEqual((first.json(), other.status_code), ("tea", 422))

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
        self.assertEqual([self.book().headers.get("Onceflight-Problem") for _ in range(2)], ["in-progress", None])
        self.assertEqual(len(self.orders()), 1)

    def serve_payment(self, lock):
        """Serves an endpoint that relies on a dependency to know that its order is unpaid."""
        with Session(self.engine) as session, session.begin():
            session.add(Order(id=7, what="unpaid"))
        self.at_the_bank = lambda: None

        def unpaid_order(slot: int, session: self.Database):
            found = session.get(Order, slot)
            if found.what != "unpaid":
                raise HTTPException(410)
            self.after_check()
            return found

        @self.app.post("/slots/{slot}")
        @once(lock=lock, repeatable=True)
        def pay(order: Annotated[Order, Depends(unpaid_order)], slot: int, request: Request, session: self.Database):
            self.charged.append(provider_key(request))
            self.at_the_bank()
            order.what = "paid"
            session.commit()

    def assert_second_tab_is_rejected(self, response):
        self.assertEqual((response.status_code, response.headers["Onceflight-Problem"]), (409, "in-progress"))
        self.assertIn("Retry-After", response.headers)
        self.assertIn("another request was working on the same resource", response.json()["detail"])
        self.assertEqual((self.book().status_code, len(self.charged)), (410, 1))

    def test_a_tab_that_is_overtaken_after_its_check_does_not_charge(self):
        for lock in "order {slot}", "order {order.id}", lambda order, **_: order.id:
            with self.subTest(lock):
                self.setUp()
                self.serve_payment(lock)
                self.after_check = lambda: self.overtake_once(lambda: self.book("2"))
                self.assert_second_tab_is_rejected(self.book())

    def test_an_overtaken_tab_does_not_charge_if_pythons_monotonic_clock_is_coarse(self):
        """On Windows before Python 3.13, a whole request can fit between two ticks of that clock."""
        self.serve_payment("order {slot}")
        self.after_check = lambda: self.overtake_once(lambda: self.book("2"))
        precise = time.monotonic
        with mock.patch.object(time, "monotonic", lambda: precise() // 5 * 5):
            response = self.book()
        self.assert_second_tab_is_rejected(response)

    def test_requests_are_accepted_while_a_test_freezes_the_time(self):
        self.serve(check=lambda: None, lock="slot {slot}", repeatable=True)
        with mock.patch.object(time, "time", return_value=time.time()):
            statuses = [self.book(key).status_code for key in ("1", "2", "3")]
        self.assertEqual(statuses, [201] * 3)

    def test_an_overtaken_tab_does_not_charge_while_a_test_freezes_the_time(self):
        with mock.patch.object(time, "time", return_value=time.time()):
            self.test_a_tab_that_is_overtaken_after_its_check_does_not_charge()

    def test_a_tab_that_waits_for_the_lock_does_not_charge_whatever_the_clocks_say(self):
        self.options = {"wait": PATIENCE}
        self.setUp()
        self.serve_payment("order {slot}")
        tabs, claim, has_waited = [], Work.claim, threading.Event()

        def observed_claim(work):
            claim(work)
            if work.has_waited_for_lock:
                has_waited.set()

        def open_second_tab():
            self.at_the_bank = lambda: None
            tabs.append(Thread(self.book))
            self.assertTrue(has_waited.wait(PATIENCE))

        self.at_the_bank = open_second_tab
        with mock.patch.object(Work, "claim", observed_claim), mock.patch.object(Records, "now", lambda _: 0):
            self.assertEqual(self.book("2").status_code, 200)
            response = tabs[0].result()
        self.assert_second_tab_is_rejected(response)

    @needs_postgres
    def test_a_tab_is_rejected_although_the_holders_clock_is_behind(self):
        self.use_postgres()
        self.serve_payment("order {slot}")

        def pay_on_another_server():
            with wrong_clock(-3600):
                return self.book("2")

        self.after_check = lambda: self.overtake_once(pay_on_another_server)
        self.assert_second_tab_is_rejected(self.book())

    @needs_postgres
    def test_a_request_is_accepted_although_the_previous_holders_clock_is_ahead(self):
        self.use_postgres()
        self.serve(check=lambda: None, lock="slot {slot}", repeatable=True)
        with wrong_clock(leases.LEASE):
            self.assertEqual(self.book("1").status_code, 201)
        self.assertEqual(self.book("2").status_code, 201)

    def test_a_check_just_before_the_holders_commit_is_not_trusted(self):
        self.serve_payment("order {slot}")
        tabs, mark, has_checked, has_paid = [], Work.mark, threading.Event(), threading.Event()

        def mark_and_open_second_tab(work, records):
            mark(work, records)
            if not tabs:
                self.after_check = lambda: (has_checked.set(), has_paid.wait(PATIENCE))
                tabs.append(Thread(self.book))
                self.assertTrue(has_checked.wait(PATIENCE))

        with mock.patch.object(Work, "mark", mark_and_open_second_tab):
            self.assertEqual(self.book("2").status_code, 200)
        has_paid.set()
        self.assert_second_tab_is_rejected(tabs[0].result())

    def test_such_a_check_is_not_trusted_if_the_holder_then_crashes(self):
        claim, settle = Records.claim, Work._settle

        def claim_without_lease(records, name, token, lease, *arguments):
            return claim(records, name, token, 0, *arguments)

        def crash_after_payment(work, *arguments):
            return work._lease.end() if work.response else settle(work, *arguments)

        with mock.patch.object(Records, "claim", claim_without_lease), mock.patch.object(leases, "LEASE", PATIENCE):
            with mock.patch.object(Work, "_settle", crash_after_payment):
                self.test_a_check_just_before_the_holders_commit_is_not_trusted()

    def test_requests_in_sequence_are_not_rejected(self):
        self.serve(check=lambda: None, lock="slot {slot}", repeatable=True)
        self.assertEqual([self.book(key).status_code for key in "123"], [201] * 3)

    def test_an_attempt_count_without_a_release_time_keeps_its_provider_key(self):
        self.serve_payment("order {slot}")
        self.at_the_bank = mock.Mock(side_effect=[HTTPException(402), TimeoutError, None])
        self.assertEqual([self.book(key).status_code for key in "12"], [402, 500])
        with self.engine.begin() as connection:
            update = "UPDATE onceflight_records SET body = ? WHERE scope = ? AND key <> ?"
            row = b"1 6f1c0a5293be4d07a1c40e5b7d28f936"
            self.assertEqual(connection.exec_driver_sql(update, (row, attempts.ATTEMPTS, b"salt")).rowcount, 1)
        self.assertEqual(self.book("3").status_code, 200)
        declined, lost, paid = self.charged
        self.assertTrue(declined != lost == paid)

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
