"""Tests the decorators on functions whose annotations have undefined names, which Python allows from version 3.14.

free_threaded.sh runs this file on that version. With ``from __future__ import annotations``, it would test nothing.
"""

import sys
import unittest
from typing import TYPE_CHECKING, Annotated
from unittest import mock

from stores import Sqlite
from support import onceflight

if TYPE_CHECKING:
    from decimal import Decimal

    from fastapi_app import Customer
    from sqlalchemy.orm import Session
    from starlette.requests import Request
    from starlette.responses import Response

Table, dedupe = onceflight.Table, onceflight.dedupe


@unittest.skipIf(sys.version_info < (3, 14), "this version evaluates annotations when it defines a function")
class UndefinedNames(Sqlite, unittest.TestCase):
    def setUp(self):
        super().setUp()
        self.calls = []

    def test_dedupe_binds_the_arguments(self):
        @dedupe(Table(), ttl=60)
        def price(amount: Decimal, rate: unittest.DefinedLater = 2) -> Decimal:
            self.calls.append(amount)
            return amount * rate

        self.assertEqual([price(3), price(amount=3, rate=2)], [6, 6])
        self.assertEqual(self.calls, [3])

    def test_dedupe_recognises_a_method_that_names_its_class(self):
        class Account:
            @dedupe(Table(), ttl=60)
            def itself(self) -> Account:  # noqa: F821 # The class is defined later.
                return self

        for account in (Account(), Account()):
            self.assertIs(account.itself(), account)

    def test_one_at_a_time(self):
        @Table().one_at_a_time("prices")
        def price(amount: Decimal) -> Decimal:
            return amount

        self.assertEqual(price(3), 3)

    def test_middleware_recognises_the_wrong_kind_of_application(self):
        from onceflight.wsgi import Idempotency

        async def app(scope: Request, receive, send): ...

        with self.assertRaisesRegex(TypeError, "use onceflight.asgi"):
            Idempotency(app, "memory:")

    def test_once_in_flask_and_django(self):
        import onceflight.django
        import onceflight.flask

        for module in (onceflight.django, onceflight.flask):

            def pay(request: Request) -> Response: ...

            self.assertIs(module.once(pay).__wrapped__, pay)

    def test_once_in_starlette(self):
        from starlette.applications import Starlette
        from starlette.responses import JSONResponse
        from starlette.routing import Route

        from onceflight.starlette import IdempotencyMiddleware, once

        @once
        async def pay(request: Request) -> Response:
            self.calls.append(request.headers["x-user"])
            return JSONResponse("paid")

        app = Starlette(routes=[Route("/", pay, methods=["POST"])])
        app.add_middleware(IdempotencyMiddleware, db=f"sqlite:///{self.path}")
        self.assertEqual(self.post(app, "ada", "ada"), ["paid", "paid"])
        self.assertEqual(self.calls, ["ada"])

    def test_once_in_fastapi_finds_the_user_and_the_session(self):
        import fastapi
        import sqlalchemy.orm

        from onceflight.fastapi import IdempotencyMiddleware, once

        def get_user(x_user: Annotated[str, fastapi.Header()]) -> Customer:
            return x_user

        def get_session():
            with sqlalchemy.orm.Session(engine) as session:
                yield session

        def pay(user: Annotated[Customer, fastapi.Depends(get_user)], db: Session = fastapi.Depends(get_session)):  # noqa: B008
            self.calls.append(user)
            return user

        engine = sqlalchemy.create_engine(f"sqlite:///{self.path}")
        self.addCleanup(engine.dispose)
        app = fastapi.FastAPI()
        app.add_middleware(IdempotencyMiddleware)
        app.post("/")(once(pay))
        self.assertEqual(self.post(app, "ada", "grace", "ada"), ["ada", "grace", "ada"])
        self.assertEqual(self.calls, ["ada", "grace"])
        # A session that counted as a check would make a request for a busy lock fail instead of wait.
        dependencies = [dependency.call for dependency in app.routes[-1].dependant.dependencies]
        self.assertEqual(dependencies, [get_user, get_session])

    def test_once_in_fastapi_accepts_a_dependency_that_is_defined_before_its_router_is_included(self):
        import fastapi

        from onceflight.fastapi import IdempotencyMiddleware, once

        def pay(currency: Currency):  # noqa: F821 # The name is defined below.
            return currency

        app, router = fastapi.FastAPI(), fastapi.APIRouter()
        app.add_middleware(IdempotencyMiddleware, db=f"sqlite:///{self.path}")
        router.post("/")(once(pay))
        with mock.patch.dict(globals(), Currency=Annotated[str, fastapi.Depends(lambda: "EUR")]):
            app.include_router(router)
            self.assertEqual(self.post(app, "ada"), ["EUR"])

    def post(self, app, *users):
        from starlette.testclient import TestClient

        client = TestClient(app)
        return [client.post("/", headers={"Idempotency-Key": "1", "X-User": user}).json() for user in users]
