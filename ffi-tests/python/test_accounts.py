"""Tests that accounts which share the name of a record don't receive each other's responses."""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType, SimpleNamespace

import fastapi
import flask
import pytest
from django.core.handlers.wsgi import WSGIHandler
from django.db import models
from django.http import HttpResponse
from django.test import override_settings
from django.urls import path
from fastapi.testclient import TestClient
from starlette.authentication import SimpleUser
from test_credentials import (  # noqa: F401 # pytest finds the fixture by its name.
    POLICIES,
    checked_by,
    django_database,
    wsgi_client,
)

from support import until_waiting

# isort: split
from onceflight import asgi, wsgi

PATIENCE = 30
PASSWORD = "Basic c2hvcDp0ZWE="
KEYS = pytest.mark.parametrize("key", ["order-1", "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936"])
USER_MODELS = {}


def outcome(response):
    assert not {"onceflight-user", "onceflight-accounts"} & set(response.headers)
    return response.headers.get("Onceflight-Problem") or response.text


def wsgi_site(view):
    app = flask.Flask("shop")
    app.post("/orders")(lambda: view(flask.request.headers.get("User")))
    protected = wsgi.Idempotency(app, "memory:")

    def authenticate(environ, start_response):
        return protected({**environ, "REMOTE_USER": environ.get("HTTP_USER", "")}, start_response)

    client = wsgi_client(authenticate)
    client.middleware = protected
    return client


def asgi_site(view):
    app = fastapi.FastAPI()

    @app.post("/orders")
    def order(request: fastapi.Request):
        return fastapi.Response(*view(request.headers.get("User")))

    protected = asgi.Idempotency(app, "memory:")

    async def authenticate(scope, receive, send):
        name = scope["type"] == "http" and fastapi.Request(scope).headers.get("User")
        await protected({**scope, "user": SimpleUser(name) if name else None}, receive, send)

    return TestClient(authenticate)


def order_behind_password(client, user, key="order-1"):
    headers = {"Authorization": PASSWORD, "Idempotency-Key": key, **({"User": user} if user else {})}
    return outcome(client.post("/orders", headers=headers))


@KEYS
@pytest.mark.parametrize("site", [wsgi_site, asgi_site])
def test_users_behind_one_password_read_only_their_own_responses(site, key):
    with site(lambda user: (f"receipt of {user}", 201)) as client:
        outcomes = [order_behind_password(client, user, key) for user in ("ada", "bob", None, "ada")]
    assert outcomes == ["receipt of ada", "carried-out", "carried-out", "receipt of ada"]


@pytest.mark.parametrize("site", [wsgi_site, asgi_site])
def test_a_record_without_a_user_is_found_by_the_password(site):
    with site(lambda user: (f"receipt of {user}", 201)) as client:
        assert [order_behind_password(client, user) for user in (None, "ada")] == ["receipt of None"] * 2


def test_a_follower_is_not_told_that_another_users_rejected_request_was_carried_out():
    has_started = threading.Event()
    may_end = threading.Event()

    def decline(user):
        has_started.set()
        assert may_end.wait(PATIENCE)
        return f"the card of {user} was declined", 402

    with wsgi_site(decline) as client, ThreadPoolExecutor() as threads:
        ada = threads.submit(order_behind_password, client, "ada")
        assert has_started.wait(PATIENCE)
        bob = threads.submit(order_behind_password, client, "bob")
        until_waiting(client.middleware.table, 1)
        may_end.set()
        assert (ada.result(), bob.result()) == ("the card of ada was declined", "in-progress")


def user_from(header):
    """Returns the user for a header such as ``Customer 1``. The model ``Premium`` is a proxy of ``Customer``."""
    if not USER_MODELS:
        for name, base in ("Customer", None), ("Courier", None), ("Premium", "Customer"):
            meta = type("Meta", (), {"app_label": "accounts", "proxy": base is not None})
            members = {"Meta": meta, "__module__": __name__, "is_authenticated": True}
            USER_MODELS[name] = type(name, (USER_MODELS.get(base, models.Model),), members)
    if header is None:
        return SimpleNamespace(is_authenticated=False)
    model, number = header.split()
    return USER_MODELS[model](pk=int(number))


def log_in(get_response):
    def middleware(request):
        request.user = user_from(request.headers.get("Login"))
        return get_response(request)

    return middleware


def select_account(request):
    if "Account" in request.headers:
        request.user = user_from(request.headers["Account"])


CUSTOMER = {"Login": "Customer 1"}
FIRST_ACCOUNT = {**CUSTOMER, "Account": "Customer 2"}


@KEYS
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (CUSTOMER, {"Login": "Courier 1"}, "carried-out"),
        (CUSTOMER, {"Login": "Premium 1"}, "receipt 1"),
        ({"Account": "Customer 1"}, {"Account": "Courier 1"}, "carried-out"),
        (FIRST_ACCOUNT, {**CUSTOMER, "Account": "Customer 3"}, "carried-out"),
        (FIRST_ACCOUNT, {**FIRST_ACCOUNT, "Login": "Courier 1"}, "carried-out"),
        (FIRST_ACCOUNT, CUSTOMER, "carried-out"),
        (CUSTOMER, FIRST_ACCOUNT, "carried-out"),
        (CUSTOMER, {**CUSTOMER, "Account": "Customer 1"}, "receipt 1"),
    ],
)
def test_a_django_response_belongs_to_the_login_and_the_selected_account(policy, key, first, second, expected):
    from onceflight.django import once

    sales = []

    @checked_by(select_account)
    @once(**POLICIES[policy])
    def buy(request, order):
        sales.append(order)
        return HttpResponse(f"receipt {len(sales)}")

    urls = ModuleType("urls")
    urls.urlpatterns = [path("orders/<order>", buy)]
    url = f"/orders/{uuid.uuid4().hex}"
    middleware = [f"{__name__}.log_in", "onceflight.django.IdempotencyMiddleware"]
    with override_settings(ROOT_URLCONF=urls, MIDDLEWARE=middleware), wsgi_client(WSGIHandler()) as client:
        outcomes = [
            outcome(client.post(url, headers={**who, "Idempotency-Key": key})) for who in (first, second, first)
        ]
    assert outcomes == ["receipt 1", expected, "receipt 1"]
