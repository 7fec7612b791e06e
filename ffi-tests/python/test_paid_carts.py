"""Tests that a replay of `@once` empties a paid cart although another cookie has changed, and never a newer cart."""

import contextlib
import json
import uuid
from types import ModuleType
from typing import Annotated, Optional

import fastapi
import pytest
from django.http import HttpResponse
from django.test import override_settings
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from fastapi.testclient import TestClient
from starlette.middleware.sessions import SessionMiddleware
from test_credentials import django_database  # noqa: F401 # pytest finds the fixture by its name.
from test_route_key_cookies import ALL_COOKIES, ROUTE_KEY, SHOPS, cookie_names, cookie_of_new_guest, django_shop

import onceflight.fastapi
from onceflight._once.callers import GUEST

KEYS = pytest.mark.parametrize("key", [ROUTE_KEY, None])


def replayed_cookies(client, first, second, user="ada"):
    """Sends a request with each of two cookie headers, and returns the names of the view's cookies in the replay."""
    url = f"/{uuid.uuid4().hex}"
    headers = {"Idempotency-Key": str(uuid.uuid4()), **({"User": user} if user else {})}
    assert cookie_names(client.post(url, headers={**headers, "Cookie": first})) >= ALL_COOKIES
    replay = client.post(url, headers={**headers, "Cookie": second})
    assert "Idempotent-Replayed" in replay.headers
    assert not {"onceflight-cookie", "onceflight-session"} & set(replay.headers)
    names = [line.partition("=")[0].strip() for line in replay.headers.get_list("Set-Cookie")]
    assert len(names) == len(set(names))
    return set(names) & ALL_COOKIES


@SHOPS
@KEYS
def test_a_users_cart_is_emptied_after_other_cookies_have_changed(tmp_path, shop, key):
    with shop(tmp_path, key) as client:
        for second in "cart=tea; AWSALB=1", "cart=tea; AWSALB=2", "cart=tea; theme=dark":
            assert replayed_cookies(client, "cart=tea; AWSALB=1", second) == ALL_COOKIES


@SHOPS
@KEYS
def test_a_newer_cart_is_kept(tmp_path, shop, key):
    with shop(tmp_path, key) as client:
        assert replayed_cookies(client, "cart=tea", "cart=coffee") == {"login", "coupon"}


@SHOPS
@KEYS
def test_another_session_receives_no_cookie(tmp_path, shop, key):
    with shop(tmp_path, key) as client:
        first, second = (cookie_of_new_guest(client, "/session" if shop is django_shop else "/") for _ in range(2))
        assert replayed_cookies(client, first, second) == set()


@SHOPS
def test_an_unverified_caller_still_needs_the_same_cookies(tmp_path, shop):
    with shop(tmp_path, None) as client:
        assert replayed_cookies(client, "cart=tea; AWSALB=1", "cart=tea; AWSALB=2", user=None) == set()


def visit(session, step):
    """Fills the cart, pays it, or only shows the session. The cart of a guest's form comes with the guest's ID."""
    if step == "pay":
        session["paid"] = session.pop("cart")
    elif step != "show":
        session["cart"] = step
    if step == "tea for a guest":
        session[GUEST] = uuid.uuid4().hex
    return json.dumps({name: session[name] for name in ("cart", "paid") if name in session})


def starlette_sessions(folder, records_cookie=False):
    app = fastapi.FastAPI()
    middleware = [
        (onceflight.fastapi.IdempotencyMiddleware, {"db": f"sqlite:///{folder}/shop.db"}),
        (SessionMiddleware, {"secret_key": "of a test"}),
    ]
    for kind, options in reversed(middleware) if records_cookie else middleware:
        app.add_middleware(kind, **options)

    def authenticate(request: fastapi.Request):
        return request.headers.get("User")

    @app.get("/{step}")
    def page(request: fastapi.Request, step: str):
        return fastapi.Response(visit(request.session, step))

    @app.post("/pay")
    @onceflight.fastapi.once
    def pay(request: fastapi.Request, user: Annotated[Optional[str], fastapi.Depends(authenticate)]):
        return fastapi.Response(visit(request.session, "pay"))

    return TestClient(app)


def recorded_starlette_sessions(folder):
    return starlette_sessions(folder, records_cookie=True)


@contextlib.contextmanager
def django_sessions(folder):
    from onceflight.django import once

    def page(request, step):
        return HttpResponse(visit(request.session, step))

    urls = ModuleType("urls")
    urls.urlpatterns = [path("pay", csrf_exempt(once(page)), {"step": "pay"}), path("<step>", page)]
    with django_shop(folder) as client, override_settings(ROOT_URLCONF=urls):
        yield client


SESSIONS = pytest.mark.parametrize("site", [starlette_sessions, recorded_starlette_sessions, django_sessions])


def session_after_retry(client, cart, user=None, newer_cart=None):
    """Pays, loses the response with its cookies, and retries."""
    headers = {"Idempotency-Key": str(uuid.uuid4()), **({"User": user} if user else {})}
    client.get(f"/{cart}")
    cookies = type(client.cookies)(client.cookies)
    assert client.post("/pay", headers=headers).json() == {"paid": cart}
    client.cookies = cookies
    if newer_cart:
        client.get(f"/{newer_cart}")
    assert "Idempotent-Replayed" in client.post("/pay", headers=headers).headers
    return client.get("/show").json()


@SESSIONS
@pytest.mark.parametrize(("cart", "user"), [("tea", "ada"), ("tea for a guest", None)])
def test_a_replay_empties_a_cart_in_the_sessions_cookie(tmp_path, site, cart, user):
    with site(tmp_path) as client:
        assert session_after_retry(client, cart, user) == {"paid": cart}


@SESSIONS
def test_a_newer_cart_in_the_sessions_cookie_is_kept(tmp_path, site):
    with site(tmp_path) as client:
        assert session_after_retry(client, "tea", "ada", newer_cart="coffee") == {"cart": "coffee"}


@pytest.mark.parametrize("site", [starlette_sessions, django_sessions])
def test_a_session_that_any_guest_could_have_is_not_changed(tmp_path, site):
    with site(tmp_path) as client:
        assert session_after_retry(client, "tea") == {"cart": "tea"}
