"""What `@once` stores for a retry that differs: a 4xx's time, the rows of corrections, and the aliases of attempts."""

from __future__ import annotations

import logging
import sqlite3
import unittest
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from unittest import mock

from fixtures import Sqlite, in_child
from flask import Flask, request
from program import RANDOM_KEYS, uuid
from sqlalchemy import create_engine, text
from sqlalchemy.orm import scoped_session, sessionmaker
from views import create_orders

from onceflight import flask
from onceflight._once import corrections

REJECTED, CORRECTED = uuid(0), uuid(1)
ULID = RANDOM_KEYS[-1]
INVALID_CARD = "invalid"

Post = Callable[..., str]
"""Takes a path, a key, a card and optionally a token. Returns the status, and the body or the name of the problem."""


@contextmanager
def shop(store: Sqlite, label: str) -> Iterator[Post]:
    app = Flask("shop")
    engine = create_engine(store.sqlalchemy_url)
    session = scoped_session(sessionmaker(engine))
    flask.Idempotency(app, session)
    app.teardown_appcontext(lambda _: session.remove())

    @app.post("/pay")
    @flask.once
    def pay():
        session.execute(text("INSERT INTO orders VALUES (1)"))
        session.commit()
        return label, 400 if request.json["card"] == INVALID_CARD else 201

    @app.post("/charge")
    @flask.once(repeatable=True)
    def charge():
        return flask.provider_key(), 500

    def post(path: str, key: str, card: str, token: str = "first") -> str:
        headers = {"Idempotency-Key": key, "Authorization": f"Bearer {token}"}
        with app.test_client().post(path, json={"card": card}, headers=headers) as response:
            return f"{response.status_code} {response.headers.get('Onceflight-Problem', response.text)}"

    yield post
    engine.dispose()


def write_responses(store: Sqlite) -> None:
    create_orders(store.sqlalchemy_url)
    with shop(store, "old") as post:
        assert post("/pay", REJECTED, INVALID_CARD) == post("/pay", CORRECTED, INVALID_CARD) == "400 old"
        with mock.patch.object(corrections, "CORRECTION_DELAY", 0):
            assert post("/pay", CORRECTED, "visa") == "201 old"


def write(release: str) -> None:
    logging.disable(logging.ERROR)
    with closing(Sqlite()) as store:
        in_child(partial(write_responses, store))
        with shop(store, "old") as post:
            failed_charge = post("/charge", ULID, "visa")
        with closing(sqlite3.connect(store.path)) as database:
            names = database.execute("SELECT scope, key FROM onceflight_records").fetchall()
        assert any(scope == corrections.CORRECTIONS for scope, _ in names)
        assert any(key.startswith(b"alias ") for _, key in names)
        store.save(f"{release}/retries", failed_charge=failed_charge)


class Retries(unittest.TestCase):
    def setUp(self) -> None:
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)
        self.store = Sqlite()
        self.addCleanup(self.store.close)
        self.notes = self.store.load("d346592/retries")

    def test_400_is_replayed_until_a_corrected_request_replaces_it(self) -> None:
        with shop(self.store, "new") as post:
            self.assertEqual(post("/pay", REJECTED, INVALID_CARD), "400 old")
            self.assertEqual(post("/pay", REJECTED, "visa"), "201 new")

    def test_corrected_request_is_replayed_and_not_replaced(self) -> None:
        with shop(self.store, "new") as post:
            self.assertEqual(post("/pay", CORRECTED, "visa"), "201 old")
            self.assertEqual(post("/pay", CORRECTED, INVALID_CARD), "422 key-reused")

    def test_retry_with_a_renewed_token_keeps_its_provider_key(self) -> None:
        with shop(self.store, "new") as post:
            self.assertEqual(post("/charge", ULID, "visa", token="renewed"), self.notes["failed_charge"])
