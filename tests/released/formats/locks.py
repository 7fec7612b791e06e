"""The locks of `@once`, its counts of attempts, and the readers of a response that has no verified user."""

from __future__ import annotations

import logging
import unittest
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from fixtures import Mysql, Postgres, Sqlite, crash, in_child
from flask import Flask, make_response
from sqlalchemy import create_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from views import UUID, summary

from onceflight import flask
from onceflight.sqlalchemy import decide, unknown_outcomes

Post = Callable[..., str]
"""Takes a path and headers. Returns the status, with the body unless the request was rejected."""


@contextmanager
def shop(url: str, label: str, charge: Callable[[str], object] = lambda key: None) -> Iterator[Post]:
    """`charge` receives the provider key. Each response has the label of the release that executed the view."""
    app = Flask("shop")
    engine = create_engine(url)
    session = scoped_session(sessionmaker(engine))
    flask.Idempotency(app, session, wait=120)
    app.teardown_appcontext(lambda _: session.remove())

    @app.post("/pay/<order>")
    @flask.once(lock="order {order}", repeatable=True)
    def pay(order: str):
        charge(flask.provider_key())
        return label, 201

    @app.post("/ship/<order>")
    @flask.once(lock="parcel {order}")
    def ship(order: str):
        charge("")
        return label, 201

    @app.post("/login")
    @flask.once
    def login():
        response = make_response(label, 201)
        response.set_cookie("sid", "second")
        return response

    def post(path: str, **headers: str) -> str:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        with app.test_client(use_cookies=False).post(path, json={"item": "tea"}, headers=named) as response:
            return summary(response.status_code, response.data)

    yield post
    engine.dispose()


def write_responses(url: str, keys: Path) -> None:
    with shop(url, "old", keys.write_text) as post:
        assert post("/pay/7", idempotency_key="first") == "201 old"
        assert post("/login", idempotency_key=UUID, cookie="sid=first") == "201 old"


def crash_in_view(url: str, path: str, keys: Path) -> None:
    with shop(url, "old", lambda key: crash(keys.write_text(key))) as post:
        post(path)


def write(release: str) -> None:
    for kind in (Sqlite, Postgres, Mysql):
        with closing(kind()) as store, TemporaryDirectory() as directory:
            url = store.sqlalchemy_url
            keys = Path(directory, "provider key")
            in_child(partial(write_responses, url, keys))
            finished_key = keys.read_text()
            in_child(partial(crash_in_view, url, "/pay/7", keys), crashes=True)
            unfinished_key = keys.read_text()
            in_child(partial(crash_in_view, url, "/ship/7", keys), crashes=True)
            store.save(f"{release}/locks", finished_key=finished_key, unfinished_key=unfinished_key)


class Checks:
    kind: type[Sqlite | Postgres | Mysql]
    fixture = "182a19c/locks"

    @classmethod
    def setUpClass(cls) -> None:
        logging.disable(logging.ERROR)
        cls.addClassCleanup(logging.disable, logging.NOTSET)
        cls.store = cls.kind()
        cls.addClassCleanup(cls.store.close)
        cls.notes = cls.store.load(cls.fixture)

    def post(self, path: str, **headers: str) -> str:
        with shop(self.store.sqlalchemy_url, "new") as post:
            return post(path, **headers)

    def test_response_of_a_locked_view_is_replayed(self) -> None:
        self.assertEqual(self.post("/pay/7", idempotency_key="first"), "201 old")

    def test_crashed_attempt_is_repeated_with_its_provider_key(self) -> None:
        keys: list[str] = []
        with shop(self.store.sqlalchemy_url, "new", keys.append) as post:
            self.assertEqual([post("/pay/7"), post("/pay/7")], ["201 new", "201 new"])
        self.assertEqual(keys[0], self.notes["unfinished_key"])
        self.assertNotIn(keys[1], (self.notes["finished_key"], self.notes["unfinished_key"]))

    def test_lock_of_an_unknown_outcome_stays_blocked_until_it_is_decided(self) -> None:
        self.assertEqual(self.post("/ship/7"), "409")
        engine = create_engine(self.store.sqlalchemy_url)
        self.addCleanup(engine.dispose)
        with Session(engine) as session, session.begin():
            [outcome] = [outcome for outcome in unknown_outcomes(session) if "/ship/7" in outcome.request]
            self.assertTrue(decide(session, outcome, happened=False))
        self.assertEqual(self.post("/ship/7"), "201 new")

    def test_response_is_replayed_only_to_its_readers(self) -> None:
        for cookie, expected in [("sid=first", "201 old"), ("sid=second", "201 old"), ("sid=other", "409")]:
            self.assertEqual(self.post("/login", idempotency_key=UUID, cookie=cookie), expected)


class ChecksOf82f168f(Checks):
    """That release added a release time to the attempts, and a digest of all credential headers to the readers."""

    fixture = "82f168f/locks"

    def test_response_is_not_replayed_with_another_credential_header(self) -> None:
        self.assertEqual(self.post("/login", idempotency_key=UUID, cookie="sid=first", x_token="other"), "409")


class InSqlite(Checks, unittest.TestCase):
    kind = Sqlite


class InPostgres(Checks, unittest.TestCase):
    kind = Postgres


class InMysql(Checks, unittest.TestCase):
    kind = Mysql


class InSqliteOf82f168f(ChecksOf82f168f, unittest.TestCase):
    kind = Sqlite


class InPostgresOf82f168f(ChecksOf82f168f, unittest.TestCase):
    kind = Postgres


class InMysqlOf82f168f(ChecksOf82f168f, unittest.TestCase):
    kind = Mysql
