"""Tests who receives a stored response in each framework and middleware. SECURITY.md describes the same table.

A client buys a voucher with a token. The same request then arrives after something has happened to that token.
"""

import contextlib
import functools
import uuid
from types import ModuleType
from typing import Annotated

import django
import fastapi
import flask
import httpx
import pytest
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse
from django.test import override_settings, utils
from django.urls import path
from fastapi.testclient import TestClient

import support  # noqa: F401 # This puts the package on the path.

# isort: split
import onceflight.fastapi
import onceflight.flask
from onceflight import asgi, wsgi

VOUCHER = "VOUCHER-123"
REPLAY, WITHHELD = "the replay", "carried-out"

OUTSIDE = "outside"
"""The check is above @once, in a dependency, in a permission class, or around the middleware."""
INSIDE = "inside"
"""The check is in the view, or in the application that the middleware wraps."""

EXPECTED = {
    "missing": {OUTSIDE: 401, INSIDE: WITHHELD},
    "wrong": {OUTSIDE: 401, INSIDE: WITHHELD},
    "revoked": {OUTSIDE: 401, INSIDE: REPLAY},
    "lost role": {OUTSIDE: 403, INSIDE: REPLAY},
}
POLICIES = {"client key": {}, "lock": {"lock": "order {order}"}, "key": {"key": "order {order}"}}


class Shop:
    """The tokens and the sales of one application."""

    def __init__(self, folder, place, header="X-Token"):
        self.place, self.header = place, header
        self.url = f"sqlite:///{folder}/shop.db"
        self.roles, self.sales = {"ada": "buyer", "bob": "buyer"}, 0
        self.order = uuid.uuid4().hex  # All Django applications share one database.

    def rejection(self, place, headers):
        """Returns the status with which the check at this place rejects the request, if it does."""
        if place != self.place:
            return None
        role = self.roles.get(headers.get(self.header))
        return 401 if role is None else None if role == "buyer" else 403

    def sell(self, headers):
        """Returns the view's text and status."""
        if status := self.rejection(INSIDE, headers):
            return "", status
        self.sales += 1
        return VOUCHER, 200

    def buy(self, client, token):
        headers = {"Idempotency-Key": "order-1001", **({self.header: token} if token else {})}
        response = client.post(f"/orders/{self.order}", json={"value": 50}, headers=headers)
        if VOUCHER in response.text:
            return REPLAY if "Idempotent-Replayed" in response.headers else VOUCHER
        return response.headers.get("Onceflight-Problem", response.status_code)


def wsgi_client(app):
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://testserver")


def checked_by(rejection):
    """Returns a decorator that responds with the result of ``rejection``, if there is one."""

    def decorate(view):
        @functools.wraps(view)
        def checked(*arguments, **names):
            return rejection(*arguments) or view(*arguments, **names)

        return checked

    return decorate


def flask_app(shop, policy):
    app = flask.Flask("shop")
    onceflight.flask.Idempotency(app, shop.url)

    def rejection():
        status = shop.rejection(OUTSIDE, flask.request.headers)
        return status and ("", status)

    @app.post("/orders/<order>")
    @checked_by(rejection)
    @onceflight.flask.once(**policy)
    def buy(order):
        return shop.sell(flask.request.headers)

    return wsgi_client(app)


def fastapi_app(shop, policy):
    app = fastapi.FastAPI()
    app.add_middleware(onceflight.fastapi.IdempotencyMiddleware, db=shop.url)

    def check(request: fastapi.Request):
        if status := shop.rejection(OUTSIDE, request.headers):
            raise fastapi.HTTPException(status)

    @app.post("/orders/{order}")
    @onceflight.fastapi.once(**policy)
    def buy(order: str, request: fastapi.Request, _: Annotated[None, fastapi.Depends(check)]):
        return fastapi.Response(*shop.sell(request.headers))

    return TestClient(app)


@contextlib.contextmanager
def django_client(view):
    urls = ModuleType("urls")
    urls.urlpatterns = [path("orders/<order>", view)]
    with override_settings(ROOT_URLCONF=urls, MIDDLEWARE=["onceflight.django.IdempotencyMiddleware"]):
        yield wsgi_client(WSGIHandler())


def django_app(shop, policy):
    from onceflight.django import once

    def rejection(request):
        status = shop.rejection(OUTSIDE, request.headers)
        return status and HttpResponse(status=status)

    @checked_by(rejection)
    @once(**policy)
    def buy(request, order):
        text, status = shop.sell(request.headers)
        return HttpResponse(text, status=status)

    return django_client(buy)


def rest_framework_app(shop, policy):
    from rest_framework.decorators import api_view, authentication_classes, permission_classes
    from rest_framework.exceptions import APIException

    from onceflight.django import once

    class Permission:
        def has_permission(self, request, view):
            if status := shop.rejection(OUTSIDE, request.headers):
                raise type("Rejection", (APIException,), {"status_code": status})
            return True

    @once(**policy)
    @api_view(["POST"])
    @authentication_classes([])
    @permission_classes([Permission])
    def buy(request, order):
        text, status = shop.sell(request.headers)
        return HttpResponse(text, status=status)

    return django_client(buy)


def wsgi_middleware(shop, policy):
    app = flask.Flask("shop")
    app.post("/orders/<order>")(lambda order: shop.sell(flask.request.headers))
    protected = wsgi.Idempotency(app, "memory:")

    def authenticated(environ, start_response):
        status = shop.rejection(OUTSIDE, flask.Request(environ).headers)
        return (flask.Response(status=status) if status else protected)(environ, start_response)

    return wsgi_client(authenticated)


def asgi_middleware(shop, policy):
    app = fastapi.FastAPI()

    @app.post("/orders/{order}")
    def buy(request: fastapi.Request):
        return fastapi.Response(*shop.sell(request.headers))

    protected = asgi.Idempotency(app, "memory:")

    async def authenticated(scope, receive, send):
        status = scope["type"] == "http" and shop.rejection(OUTSIDE, fastapi.Request(scope).headers)
        await (fastapi.Response(status_code=status) if status else protected)(scope, receive, send)

    return TestClient(authenticated)


APPS = pytest.mark.parametrize(
    ("app", "policy"),
    [
        *((app, policy) for app in (flask_app, fastapi_app, django_app, rest_framework_app) for policy in POLICIES),
        *((app, "client key") for app in (wsgi_middleware, asgi_middleware)),
    ],
)


@pytest.fixture(scope="module", autouse=True)
def django_database():
    if not settings.configured:  # A process that also runs django_cases.py has its settings already.
        settings.configure(
            ALLOWED_HOSTS=["*"],
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}},
            INSTALLED_APPS=["onceflight.django"],
            REST_FRAMEWORK={"UNAUTHENTICATED_USER": None},
            SECRET_KEY="of a test",
        )
        django.setup()
    databases = utils.setup_databases(verbosity=0, interactive=False, serialized_aliases=())
    yield
    utils.teardown_databases(databases, verbosity=0)


@APPS
@pytest.mark.parametrize("place", [OUTSIDE, INSIDE])
def test_who_receives_a_stored_response(tmp_path, app, policy, place):
    shop = Shop(tmp_path, place)
    with app(shop, POLICIES[policy]) as client:
        assert shop.buy(client, "ada") == VOUCHER
        results = {"missing": shop.buy(client, None), "wrong": shop.buy(client, "eve")}
        del shop.roles["ada"]
        results["revoked"] = shop.buy(client, "ada")
        shop.roles["ada"] = "visitor"
        results["lost role"] = shop.buy(client, "ada")
        assert results == {situation: by_place[place] for situation, by_place in EXPECTED.items()}
        shop.roles["ada"] = "buyer"
        assert (shop.buy(client, "ada"), shop.sales) == (REPLAY, 1), "no rejection has changed the record"


@APPS
@pytest.mark.parametrize("header", ["API-Key", "X-API-Key", "X-Token", "X-Auth-Token", "X-Access-Token"])
def test_another_valid_token_does_not_receive_the_response(tmp_path, app, policy, header):
    shop = Shop(tmp_path, OUTSIDE, header)
    with app(shop, POLICIES[policy]) as client:
        assert [shop.buy(client, token) for token in ("ada", "bob", "ada")] == [VOUCHER, WITHHELD, REPLAY]
