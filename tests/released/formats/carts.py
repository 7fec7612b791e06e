"""A view's changes to its cookies and its session, each stored with a digest of the state that it replaces."""

from __future__ import annotations

import unittest
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

from fastapi import Depends, FastAPI, Request, Response
from fastapi.testclient import TestClient
from fixtures import Sqlite, in_child
from starlette.middleware.sessions import SessionMiddleware
from views import UUID

from onceflight.fastapi import IdempotencyMiddleware, once


@contextmanager
def browser(store: Sqlite, label: str) -> Iterator[TestClient]:
    app = FastAPI()
    app.add_middleware(IdempotencyMiddleware, db=store.sqlalchemy_url)
    app.add_middleware(SessionMiddleware, secret_key="test")

    @app.put("/cart/{item}")
    def fill_cart(request: Request, item: str):
        request.session["cart"] = item

    @app.get("/session")
    def show_session(request: Request):
        return dict(request.session)

    @app.post("/pay")
    @once
    def pay(request: Request, user: str = Depends(lambda: "ada")):
        del request.session["cart"]
        request.session["receipt"] = label
        response = Response(label, 201)
        response.set_cookie("coupon", "spent")
        return response

    with TestClient(app) as client:
        yield client


def pay(store: Sqlite, label: str, cart: str, cookies: str) -> tuple[str | None, dict[str, str]]:
    """Returns the coupon that the response sets, and the session after the payment."""
    with browser(store, label) as client:
        client.put(f"/cart/{cart}")
        headers = {"Idempotency-Key": UUID, "Cookie": f"session={client.cookies['session']}; {cookies}"}
        response = client.post("/pay", headers=headers)
        assert (response.status_code, response.text) == (201, "old")
        return response.cookies.get("coupon"), client.get("/session").json()


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(pay, store, "old", "tea", "coupon=first; AWSALB=first"))
        store.save(f"{release}/carts")


class Carts(unittest.TestCase):
    def setUp(self) -> None:
        self.store = Sqlite()
        self.addCleanup(self.store.close)
        self.store.load("9efe570/carts")

    def test_changes_are_repeated_after_another_cookie_has_changed(self) -> None:
        self.assertEqual(pay(self.store, "new", "tea", "coupon=first; AWSALB=second"), ("spent", {"receipt": "old"}))

    def test_newer_coupon_is_kept(self) -> None:
        self.assertEqual(pay(self.store, "new", "tea", "coupon=second"), (None, {"receipt": "old"}))

    def test_newer_cart_is_kept(self) -> None:
        self.assertEqual(pay(self.store, "new", "coffee", "coupon=first"), (None, {"cart": "coffee"}))
