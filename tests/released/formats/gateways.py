"""The `gateway:` digests, in the middleware's credential marks and among the reader digests of `@once`."""

from __future__ import annotations

import logging
import unittest
from contextlib import closing
from functools import partial

import copies
import readers
from fixtures import Sqlite, in_child
from program import uuid
from views import configure_django

CREDENTIALS = {uuid(0): {}, "7": {}, "8": {"HTTP_AUTHORIZATION": "Bearer gateway"}}
"""Maps each key of the middleware to the credentials that the gateway sends for all of its users."""


def post_to_middleware(store: Sqlite, label: str, key: str, user: str) -> str:
    return copies.post(store.url, lambda: label, key, {**CREDENTIALS[key], "HTTP_X_FORWARDED_USER": user})


def post_to_view(store: Sqlite, label: str, user: str) -> str:
    return readers.post(store, label, "/guest", readers.GUEST_UUID, **{"X-Forwarded-User": user})


def write_middleware_responses(store: Sqlite) -> None:
    for key in CREDENTIALS:
        assert post_to_middleware(store, "old", key, "ada") == "201 old"


def write_view_response(store: Sqlite) -> None:
    from django.core.management import call_command

    configure_django(store)
    call_command("migrate", verbosity=0)
    assert post_to_view(store, "old", "ada") == "201 old"


def write(release: str) -> None:
    for name, writer in [("gateways", write_middleware_responses), ("gateways_of_views", write_view_response)]:
        with closing(Sqlite()) as store:
            in_child(partial(writer, store))
            store.save(f"{release}/{name}")


class Gateways(unittest.TestCase):
    def setUp(self) -> None:
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)
        self.store = Sqlite()
        self.addCleanup(self.store.close)

    def test_middleware_replays_only_to_the_gateways_user(self) -> None:
        self.store.load("d346592/gateways")
        for key in CREDENTIALS:
            with self.subTest(key):
                self.assertEqual(post_to_middleware(self.store, "new", key, "ada"), "201 old")
                self.assertEqual(post_to_middleware(self.store, "new", key, "bob"), "409 carried-out")

    def test_view_replays_only_to_the_gateways_user(self) -> None:
        self.store.load("d346592/gateways_of_views")
        self.assertEqual(post_to_view(self.store, "new", "ada"), "201 old")
        self.assertEqual(post_to_view(self.store, "new", "bob"), "409")
