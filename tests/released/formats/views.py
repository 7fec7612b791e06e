"""The tables of `@once`: responses, second names of UUIDs, and the commit marks that crashed workers leave."""

from __future__ import annotations

import logging
import unittest
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from types import ModuleType
from unittest import mock

from fixtures import Mysql, Postgres, Sqlite, crash, in_child
from flask import Flask, request
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from onceflight import flask
from onceflight.sqlalchemy import decide, unknown_outcomes

UUID = "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936"
Post = Callable[[str, str, str], str]
"""Takes a path, a key and a user. Returns the status, with the body unless the request was rejected."""


def summary(status: int, body: bytes) -> str:
    return f"{status} {body.decode()}" if status < 400 else str(status)


@contextmanager
def flask_shop(url: str, label: str, after_work: Callable[[], object] = lambda: None) -> Iterator[Post]:
    """Each response has the label of the release that executed the view."""
    app, engine = Flask("shop"), create_engine(url)
    session = scoped_session(sessionmaker(engine))
    flask.Idempotency(app, session, user=lambda: request.headers["X-User"], wait=120)
    app.teardown_appcontext(lambda _: session.remove())

    def route(path: str, *, writes: bool = True, status: int = 201, **options: object) -> None:
        def view(**_: object) -> tuple[str, int]:
            if writes:
                session.execute(text("INSERT INTO orders VALUES (1)"))
                session.commit()
            after_work()
            return label, status if label == "old" else 201

        view.__name__ = view.__qualname__ = path.split("/")[1]
        app.post(path)(flask.once(**options)(view))

    route("/orders")
    route("/pay/<order>", key="order {order}")
    route("/atomic", atomic=True)
    route("/declined", atomic=True, status=402)
    route("/committed", atomic=False)
    route("/uncommitted", writes=False)
    route("/repeatable", only_database=True)

    def post(path: str, key: str, user: str) -> str:
        response = app.test_client().post(path, json={"item": "tea"}, headers={"Idempotency-Key": key, "X-User": user})
        with response:
            return summary(response.status_code, response.data)

    yield post
    engine.dispose()


def configure_django(store: Sqlite) -> None:
    import django
    from django.conf import settings

    if not settings.configured:
        settings.configure(
            ALLOWED_HOSTS=["*"],
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}},
            INSTALLED_APPS=["onceflight.django"],
            MIDDLEWARE=["onceflight.django.IdempotencyMiddleware"],
            SECRET_KEY="test",
        )
        django.setup()
    settings.DATABASES["default"]["NAME"] = store.path


@contextmanager
def django_shop(store: Sqlite, label: str) -> Iterator[Post]:
    from django.db import connections
    from django.http import HttpResponse
    from django.test import Client, override_settings
    from django.urls import path

    configure_django(store)
    from onceflight.django import once

    @once
    def orders(request):
        return HttpResponse(label, status=201)

    @once(key="order {order}")
    def pay(request, order):
        return HttpResponse(label, status=201)

    urls = ModuleType("urls")
    urls.urlpatterns = [path("django/orders", orders), path("django/pay/<order>", pay)]

    def post(path: str, key: str, user: str) -> str:
        headers = {"Idempotency-Key": key, "Authorization": user}
        response = Client().post(f"/django{path}", {"item": "tea"}, "application/json", headers=headers)
        return summary(response.status_code, response.content)

    with override_settings(ROOT_URLCONF=urls):
        yield post
    connections.close_all()


@contextmanager
def fastapi_shop(store: Sqlite, label: str) -> Iterator[Post]:
    from fastapi import FastAPI, Response
    from fastapi.testclient import TestClient

    from onceflight.fastapi import IdempotencyMiddleware, once

    app = FastAPI()
    app.add_middleware(IdempotencyMiddleware, db=store.sqlalchemy_url)

    @app.post("/fastapi/orders")
    @once
    def orders():
        return Response(label, 201)

    @app.post("/fastapi/pay/{order}")
    @once(key="order {order}")
    def pay(order: str):
        return Response(label, 201)

    def post(path: str, key: str, user: str) -> str:
        headers = {"Idempotency-Key": key, "Authorization": user}
        response = client.post(f"/fastapi{path}", json={"item": "tea"}, headers=headers)
        return summary(response.status_code, response.content)

    with TestClient(app) as client:
        yield post


COMPLETED = [("/orders", "7"), ("/orders", UUID), ("/pay/7", "any")]


def write_responses(shop: Callable[[], Iterator[Post]]) -> None:
    with shop() as post:
        for path, key in COMPLETED:
            assert post(path, key, "ada") == "201 old"


def crash_in_view(url: str, path: str) -> None:
    with flask_shop(url, "old", after_work=crash) as post:
        post(path, "7", "ada")


def crash_after_last_commit(url: str, path: str) -> None:
    with flask_shop(url, "old") as post, mock.patch("onceflight._once.records.Records.settle", crash):
        post(path, "7", "ada")


def create_orders(url: str) -> None:
    with create_engine(url).begin() as connection:
        connection.execute(text("CREATE TABLE orders (number int)"))


def write(release: str) -> None:
    for kind in (Sqlite, Postgres, Mysql):
        with closing(kind()) as store:
            url = store.sqlalchemy_url
            in_child(partial(create_orders, url))
            in_child(partial(write_responses, partial(flask_shop, url, "old")))
            for path in ("/committed", "/uncommitted", "/repeatable"):
                in_child(partial(crash_in_view, url, path), crashes=True)
            for path in ("/atomic", "/declined") if release != "d6d4f8b" else ():  # That release had no marks.
                in_child(partial(crash_after_last_commit, url, path), crashes=True)
            for shop in (django_shop, fastapi_shop) if kind is Sqlite else ():
                in_child(partial(write_responses, partial(shop, store, "old")))
            store.save(f"{release}/views")


class Checks:
    kind: type[Sqlite | Postgres | Mysql]
    release: str

    @classmethod
    def setUpClass(cls) -> None:
        logging.disable(logging.ERROR)
        cls.addClassCleanup(logging.disable, logging.NOTSET)
        cls.store = cls.kind()
        cls.addClassCleanup(cls.store.close)
        cls.store.load(f"{cls.release}/views")

    def post(self, path: str, key: str = "7", user: str = "ada") -> str:
        with flask_shop(self.store.sqlalchemy_url, "new") as post:
            return post(path, key, user)

    def test_responses_are_replayed(self) -> None:
        for path, key in COMPLETED:
            self.assertEqual(self.post(path, key), "201 old")

    def test_client_key_belongs_to_its_user_and_route_key_to_all(self) -> None:
        self.assertEqual(self.post("/orders", user="bob"), "201 new")
        self.assertEqual(self.post("/pay/7", user="bob"), "409")

    def test_repeatable_view_without_mark_is_executed_again(self) -> None:
        self.assertEqual(self.post("/repeatable"), "201 new")

    def test_unknown_outcomes_are_listed_and_can_be_decided(self) -> None:
        self.assertEqual([self.post("/committed"), self.post("/uncommitted")], ["409", "409"])
        engine = create_engine(self.store.sqlalchemy_url)
        self.addCleanup(engine.dispose)
        with Session(engine) as session, session.begin():
            outcomes = unknown_outcomes(session)
            has_marks = isinstance(self, MarkChecks)
            self.assertEqual(
                {outcome.request: bool(outcome.has_committed) for outcome in outcomes},
                {"POST /committed, user ada": has_marks, "POST /uncommitted, user ada": False},
            )
            for outcome in outcomes:
                self.assertTrue(decide(session, outcome, happened="/committed" in outcome.request))
        self.assertEqual([self.post("/committed"), self.post("/uncommitted")], ["409", "201 new"])


class MarkChecks:
    """Commit marks and second names are new in 5f91736."""

    def test_uuid_is_found_in_either_case(self) -> None:
        self.assertEqual(self.post("/orders", UUID.upper()), "201 old")

    def test_mark_with_response_is_replayed(self) -> None:
        self.assertEqual(self.post("/atomic"), "201 old")

    def test_mark_of_declined_request_frees_the_key(self) -> None:
        self.assertEqual(self.post("/declined"), "201 new")


class FrameworkChecks:
    def test_django_and_fastapi_replay_their_responses(self) -> None:
        for shop in (django_shop, fastapi_shop):
            with shop(self.store, "new") as post:
                for path, key in COMPLETED:
                    self.assertEqual(post(path, key, "ada"), "201 old")


class InSqlite(Checks, MarkChecks, FrameworkChecks, unittest.TestCase):
    kind, release = Sqlite, "5f91736"

    def test_uuid_is_found_by_its_second_name_after_a_token_renewal(self) -> None:
        for shop in (django_shop, fastapi_shop):
            with shop(self.store, "new") as post:
                self.assertEqual(post("/orders", UUID, "renewed token"), "409")


class InPostgres(Checks, MarkChecks, unittest.TestCase):
    kind, release = Postgres, "5f91736"


class InMysql(Checks, MarkChecks, unittest.TestCase):
    kind, release = Mysql, "5f91736"


class InSqliteOfD6d4f8b(Checks, FrameworkChecks, unittest.TestCase):
    kind, release = Sqlite, "d6d4f8b"


class InPostgresOfD6d4f8b(Checks, unittest.TestCase):
    kind, release = Postgres, "d6d4f8b"


class InMysqlOfD6d4f8b(Checks, unittest.TestCase):
    kind, release = Mysql, "d6d4f8b"
