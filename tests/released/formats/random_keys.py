"""Records of the middleware and `@once` for hex UUIDs and ULIDs, which were named like any key that isn't unique."""

from __future__ import annotations

import logging
import unittest
from collections.abc import Callable
from contextlib import closing
from functools import partial
from uuid import UUID

import copies
from fixtures import Sqlite, in_child
from flask import Flask, request
from program import RANDOM_KEYS, markers
from sqlalchemy import create_engine
from sqlalchemy.orm import scoped_session, sessionmaker
from views import create_orders, django_shop, fastapi_shop, flask_shop

from onceflight import flask

CALLERS = {"token": copies.TOKEN, "user": copies.ADA, "cookie": {"HTTP_COOKIE": "sid=ada"}}


def shops(store: Sqlite, label: str) -> list[Callable]:
    return [
        partial(flask_shop, store.sqlalchemy_url, label),
        partial(django_shop, store, label),
        partial(fastapi_shop, store, label),
    ]


def provider_key(store: Sqlite, key: str) -> str:
    """Returns the key that a repeatable view sends to its provider. The view then fails, so the key stays in use."""
    app = Flask("shop")
    engine = create_engine(store.sqlalchemy_url)
    session = scoped_session(sessionmaker(engine))
    flask.Idempotency(app, session, user=lambda: request.headers["X-User"])
    app.teardown_appcontext(lambda _: session.remove())

    @app.post("/charge")
    @flask.once(repeatable=True)
    def charge():
        return flask.provider_key(), 500

    with app.test_client().post("/charge", headers={"Idempotency-Key": key, "X-User": "ada"}) as response:
        sent = UUID(response.text)
    engine.dispose()
    return str(sent)


def write_middleware_responses(url: str) -> None:
    for key in RANDOM_KEYS:
        for name, caller in CALLERS.items():
            assert copies.post(url, lambda: f"old of {name}", key, caller) == f"201 old of {name}"


def write_view_responses(store: Sqlite) -> None:
    logging.disable(logging.ERROR)
    create_orders(store.sqlalchemy_url)
    for shop in shops(store, "old"):
        with shop() as post:
            for key in RANDOM_KEYS:
                assert post("/orders", key, "ada") == "201 old"


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_middleware_responses, store.url))
        assert markers(store)
        store.save(f"{release}/random_keys")
    with closing(Sqlite()) as store:
        in_child(partial(write_view_responses, store))
        provider_keys = {key: provider_key(store, key) for key in RANDOM_KEYS}
        store.save(f"{release}/random_keys_of_views", provider_keys=provider_keys)


class RandomKeys(unittest.TestCase):
    def setUp(self) -> None:
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)
        self.store = Sqlite()
        self.addCleanup(self.store.close)

    def test_middleware_replays_each_callers_own_response(self) -> None:
        self.store.load("9efe570/random_keys")
        for key in RANDOM_KEYS:
            for name, caller in CALLERS.items():
                with self.subTest(key=key, caller=name):
                    self.assertEqual(copies.post(self.store.url, lambda: "new", key, caller), f"201 old of {name}")

    def test_views_replay_their_responses(self) -> None:
        self.store.load("9efe570/random_keys_of_views")
        for shop in shops(self.store, "new"):
            with self.subTest(shop.func.__name__), shop() as post:
                for key in RANDOM_KEYS:
                    self.assertEqual(post("/orders", key, "ada"), "201 old")

    def test_failed_request_keeps_its_provider_key(self) -> None:
        notes = self.store.load("9efe570/random_keys_of_views")
        self.assertEqual({key: provider_key(self.store, key) for key in RANDOM_KEYS}, notes["provider_keys"])
