"""The responses of `@once(key=)` that set cookies. They never expire, so they must not log a second guest in either."""

from __future__ import annotations

import unittest
from contextlib import closing
from functools import partial
from types import ModuleType

from fixtures import Sqlite, in_child
from views import configure_django

ROUTE_KEY = "account {account}"
COOKIES = {
    "consent": "consent=necessary-statistics",
    "cart": "cart=tea",
    "messages": "messages=welcome",
    # The session is not signed, because a signature would expire.
    "framework": "session=ada; csrftoken=ada",
}
"""The cookies with which each account was created."""


def welcome(response, label: str):
    """Sets two cookies, whose values name the executing release."""
    response.set_cookie("login", label)
    response.set_cookie("cart", label)
    return response


def sign_up_in_flask(store: Sqlite, label: str, account: str) -> dict[str, str]:
    from flask import Flask, Response

    from onceflight.flask import Idempotency, once

    app = Flask("shop")
    app.secret_key = "test"
    Idempotency(app, store.sqlalchemy_url)

    @app.post("/<account>")
    @once(key=ROUTE_KEY, name="flask")
    def sign_up(account):
        return welcome(Response(), label)

    with app.test_client(use_cookies=False).post(f"/{account}", headers={"Cookie": COOKIES[account]}) as response:
        assert response.status_code == 200
        return dict(line.partition(";")[0].split("=") for line in response.headers.getlist("Set-Cookie"))


def sign_up_in_fastapi(store: Sqlite, label: str, account: str) -> dict[str, str]:
    from fastapi import FastAPI, Response
    from fastapi.testclient import TestClient
    from starlette.middleware.sessions import SessionMiddleware

    from onceflight.fastapi import IdempotencyMiddleware, once

    app = FastAPI()
    app.add_middleware(SessionMiddleware, secret_key="test")
    app.add_middleware(IdempotencyMiddleware, db=store.sqlalchemy_url)

    @app.post("/{account}")
    @once(key=ROUTE_KEY, name="fastapi")
    def sign_up(account: str):
        return welcome(Response(), label)

    with TestClient(app) as client:
        response = client.post(f"/{account}", headers={"Cookie": COOKIES[account]})
    assert response.status_code == 200
    return dict(response.cookies)


def sign_up_in_django(store: Sqlite, label: str, account: str) -> dict[str, str]:
    from django.db import connections
    from django.http import HttpResponse
    from django.test import Client, override_settings
    from django.urls import path

    configure_django(store)
    from onceflight.django import once

    @once(key=ROUTE_KEY, name="django")
    def sign_up(request, account):
        return welcome(HttpResponse(), label)

    urls = ModuleType("urls")
    urls.urlpatterns = [path("<account>", sign_up)]
    with override_settings(ROOT_URLCONF=urls):
        response = Client().post(f"/{account}", headers={"Cookie": COOKIES[account]})
    connections.close_all()
    assert response.status_code == 200
    return {name: cookie.value for name, cookie in response.cookies.items()}


SIGN_UPS = [sign_up_in_flask, sign_up_in_fastapi, sign_up_in_django]


def write_responses(store: Sqlite) -> None:
    for sign_up in SIGN_UPS:
        for account in COOKIES:
            assert sign_up(store, "old", account) == {"login": "old", "cart": "old"}


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_responses, store))
        store.save(f"{release}/cookies")


class Cookies(unittest.TestCase):
    def check_replay(self, account: str, expected: dict[str, str]) -> None:
        with closing(Sqlite()) as store:
            store.load("c19d0c5/cookies")
            for sign_up in SIGN_UPS:
                with self.subTest(sign_up.__name__):
                    self.assertEqual(sign_up(store, "new", account), expected)

    def test_guest_with_a_common_cookie_receives_no_new_cookie(self) -> None:
        self.check_replay("consent", {})
        self.check_replay("messages", {})

    def test_cookie_that_the_guest_has_sent_is_changed(self) -> None:
        self.check_replay("cart", {"cart": "old"})

    def test_guest_with_the_frameworks_cookie_receives_all_cookies(self) -> None:
        self.check_replay("framework", {"login": "old", "cart": "old"})
