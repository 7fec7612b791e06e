"""Credential marks, which restrict who may read the middleware's response to a request that has no principal."""

from __future__ import annotations

import io
import unittest
from contextlib import closing
from functools import partial

from fixtures import Sqlite, in_child
from views import UUID, summary

from onceflight.wsgi import Idempotency

FIRST_CALLER = {"HTTP_COOKIE": "sid=first", "HTTP_X_TOKEN": "ada"}


def post(url: str, label: str, caller: dict[str, str]) -> str:
    """Returns the status, with the body unless the request was rejected. The body names the executing release."""

    def app(environ, start_response):
        start_response("201 Created", [("Set-Cookie", "sid=second")])
        return [label.encode()]

    environ = {
        "REQUEST_METHOD": "POST",
        "HTTP_HOST": "shop.example",
        "PATH_INFO": "/login",
        "HTTP_IDEMPOTENCY_KEY": UUID,
        "CONTENT_LENGTH": "3",
        "wsgi.input": io.BytesIO(b"tea"),
        **caller,
    }
    statuses: list[str] = []
    body = b"".join(Idempotency(app, url)(environ, lambda status, *_: statuses.append(status)))
    return summary(int(statuses[0].split()[0]), body)


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(post, store.url, "old", FIRST_CALLER))
        store.save(f"{release}/credentials")


class Marks(unittest.TestCase):
    def setUp(self) -> None:
        self.store = Sqlite()
        self.addCleanup(self.store.close)
        self.store.load("82f168f/credentials")

    def post(self, **changes: str) -> str:
        return post(self.store.url, "new", {**FIRST_CALLER, **changes})

    def test_response_is_replayed_with_the_cookies_from_before_and_after_it(self) -> None:
        self.assertEqual(self.post(), "201 old")
        self.assertEqual(self.post(HTTP_COOKIE="sid=second"), "201 old")

    def test_other_credentials_are_rejected(self) -> None:
        self.assertEqual(self.post(HTTP_COOKIE="sid=other"), "409")
        self.assertEqual(self.post(HTTP_X_TOKEN="bob"), "409")
