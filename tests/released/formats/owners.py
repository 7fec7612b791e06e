"""The header `Onceflight-User`, which keeps the middleware's response from other users of a site-wide password."""

from __future__ import annotations

import unittest
from contextlib import closing
from functools import partial

from copies import post
from fixtures import Sqlite, in_child
from program import uuid

PASSWORD = {"HTTP_AUTHORIZATION": "Basic c2hvcDp0ZWE="}
ADA = {**PASSWORD, "REMOTE_USER": "ada"}
BOB = {**PASSWORD, "REMOTE_USER": "bob"}
ORDERS = {uuid(0): {}, "7": {}, "8": {"secret": b"secret of a test"}}
"""Maps each key to the options of the middleware that received it."""


def write_responses(url: str) -> None:
    for key, options in ORDERS.items():
        assert post(url, lambda: "old", key, ADA, **options) == "201 old"


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_responses, store.url))
        store.save(f"{release}/owners")


class Owners(unittest.TestCase):
    def test_response_is_replayed_to_its_user_alone(self) -> None:
        with closing(Sqlite()) as store:
            store.load("9efe570/owners")
            for key, options in ORDERS.items():
                for caller, expected in [(ADA, "201 old"), (BOB, "409 carried-out"), (PASSWORD, "409 carried-out")]:
                    self.assertEqual(post(store.url, lambda: "new", key, caller, **options), expected)
