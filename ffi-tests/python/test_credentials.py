"""Tests the access checks before a replay in each framework and middleware. tests/access compares two callers.

A client buys a voucher with a token. The same request then arrives after something has happened to that token.
"""

import contextlib
import functools
import uuid
from types import ModuleType, SimpleNamespace
from typing import Annotated
from unittest import mock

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
from onceflight._once import responses
from onceflight._once.accounts import Accounts
from onceflight._once.bodies import Body
from onceflight._once.callers import caller_of
from onceflight._once.naming import Head, NamedRequest
from onceflight._once.options import Options
from onceflight._once.readers import Reader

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
GUESSABLE_KEY, RANDOM_KEY = "order-1001", "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936"

GUEST_COOKIES = "login=ada; AWSALB=1"
BASIC_DIGESTS = [
    "a81e0940563378f86dc9f10c8b4a0d48",
    "a81e0940563378f86dc9f10c8b4a0d48",
    "headers:b613679a0814d9ec772f95d778c35fc5",
]
"""The readers of a request with those cookies and no credential header, in a record without `guest:` and `user:`."""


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

    def buy(self, client, token, key=GUESSABLE_KEY, cookies=None):
        headers = {"Idempotency-Key": key, self.header: token, "Cookie": cookies}
        headers = {name: value for name, value in headers.items() if value}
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


def partner_app(shop, policy):
    """A Django decorator sets the user, and also admits guests."""
    from onceflight.django import once

    def set_user(request):
        if partner := request.headers.get(shop.header):
            request.user = SimpleNamespace(pk=partner, is_authenticated=True)

    @checked_by(set_user)
    @once(**policy)
    def buy(request, order):
        return HttpResponse(shop.sell(request.headers)[0])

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


ONCE_APPS = pytest.mark.parametrize("app", [flask_app, fastapi_app, django_app, rest_framework_app])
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


@contextlib.contextmanager
def storing(digests):
    with contextlib.ExitStack() as patches:
        if digests == "basic":
            patches.enter_context(mock.patch.object(Reader, "digests", return_value=BASIC_DIGESTS))
            patches.enter_context(mock.patch.object(Accounts, "encode", return_value=""))
        yield


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("key", [GUESSABLE_KEY, RANDOM_KEY])
@pytest.mark.parametrize(
    ("digests", "partner", "cookies", "expected"),
    [
        ("all", "ada", GUEST_COOKIES, REPLAY),
        ("all", "bob", GUEST_COOKIES, WITHHELD),
        ("all", None, GUEST_COOKIES, WITHHELD),
        ("all", "ada", "login=bob; AWSALB=1", WITHHELD),  # The right user grants nothing.
        ("basic", "ada", GUEST_COOKIES, REPLAY),
        ("basic", "bob", GUEST_COOKIES, REPLAY),  # The record doesn't say who the user was.
        ("basic", "ada", "login=bob; AWSALB=1", WITHHELD),
    ],
)
def test_a_user_from_a_django_decorator(tmp_path, policy, key, digests, partner, cookies, expected):
    shop = Shop(tmp_path, None, "X-Partner-Key")
    with partner_app(shop, POLICIES[policy]) as client:
        with storing(digests):
            assert shop.buy(client, "ada", key, GUEST_COOKIES) == VOUCHER
        assert shop.buy(client, partner, key, cookies) == expected
        assert (shop.buy(client, "ada", key, GUEST_COOKIES), shop.sales) == (REPLAY, 1)


@ONCE_APPS
@pytest.mark.parametrize(
    ("digests", "policy", "key", "expected"),
    [
        ("all", "client key", RANDOM_KEY, REPLAY),
        ("all", "lock", RANDOM_KEY, REPLAY),
        ("all", "client key", GUESSABLE_KEY, WITHHELD),
        ("all", "key", RANDOM_KEY, WITHHELD),  # Another guest needs only the URL.
        ("basic", "client key", RANDOM_KEY, WITHHELD),
    ],
)
def test_a_guest_whose_load_balancer_cookie_has_changed(tmp_path, app, digests, policy, key, expected):
    shop = Shop(tmp_path, None)
    with app(shop, POLICIES[policy]) as client:
        with storing(digests):
            assert shop.buy(client, None, key, GUEST_COOKIES) == VOUCHER
        assert shop.buy(client, None, key, "login=ada; AWSALB=2; __cf_bm=2") == expected
        for others in "login=bob; AWSALB=1", "AWSALB=1", "login=ada; AWSALB=1; nameless":
            assert shop.buy(client, None, key, others) == WITHHELD
        assert shop.buy(client, "eve", key, "login=ada; AWSALB=2") == WITHHELD
        assert (shop.buy(client, None, key, GUEST_COOKIES), shop.sales) == (REPLAY, 1)


@ONCE_APPS
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize(("digests", "for_others"), [("all", WITHHELD), ("basic", REPLAY)])
def test_a_user_from_a_login_gateway(tmp_path, app, policy, digests, for_others):
    """A record without a digest of the gateway's headers must still reach its own user."""
    shop = Shop(tmp_path, None, "X-Forwarded-User")
    with app(shop, POLICIES[policy]) as client:
        with storing(digests):
            assert shop.buy(client, "ada", cookies=GUEST_COOKIES) == VOUCHER
        results = [shop.buy(client, user, cookies=GUEST_COOKIES) for user in ("bob", None, "ada")]
    assert (results, shop.sales) == ([for_others, for_others, REPLAY], 1)


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("unchecked_step", [None, "store", "replay"])
def test_a_cleared_session_admits_no_stranger(tmp_path, policy, unchecked_step):
    """Each of the two checks suffices alone, because a stored record may have the digest of any stranger."""
    shop = Shop(tmp_path, None)
    app = flask.Flask("shop")
    app.secret_key = "of a test"
    onceflight.flask.Idempotency(app, shop.url)

    @app.post("/orders/<order>")
    @onceflight.flask.once(**POLICIES[policy])
    def buy(order):
        flask.session.clear()
        return shop.sell(flask.request.headers)

    def running(step):
        without_check = mock.patch.object(Reader, "_fits_any_stranger", return_value=False)
        return without_check if step == unchecked_step else contextlib.nullcontext()

    cookies = "session=" + app.session_interface.get_signing_serializer(app).dumps({"order": 7})
    with wsgi_client(app) as client:
        with running("store"):
            assert shop.buy(client, None, cookies=cookies) == VOUCHER
        with running("replay"):
            assert shop.buy(client, None) == WITHHELD
            assert shop.buy(client, None, cookies=cookies) == REPLAY
    assert shop.sales == 1


def test_a_django_session_cookie_changes_neither_the_name_nor_the_provider_key():
    """Otherwise a retry would miss a record that was stored without that alias, and be charged again."""
    head = Head("POST", "https", "shop.example", "/orders", "", {}.get)
    request = NamedRequest(Options(), head, Body(), caller_of("ada"), GUESSABLE_KEY, None)
    before = (request.name, request.operation)
    request.link_to_session_cookie("a-session-id", GUESSABLE_KEY)
    assert (request.name, request.operation) == before
    assert b"a-session-id" not in request.alias.key


@ONCE_APPS
def test_a_response_with_only_an_owner_is_replayed_to_its_cookies(tmp_path, app):
    def only_the_owner(request, response):
        return [(responses.OWNER, request.cookie_digest)]

    shop = Shop(tmp_path, None)
    with app(shop, {}) as client:
        with mock.patch.object(responses, "ownership", only_the_owner):
            assert shop.buy(client, None, RANDOM_KEY, "login=ada") == VOUCHER
        assert shop.buy(client, None, RANDOM_KEY, "login=bob") == WITHHELD
        assert (shop.buy(client, None, RANDOM_KEY, "login=ada"), shop.sales) == (REPLAY, 1)


def test_stored_digests_keep_their_values_and_order(tmp_path):
    shop, stored, digests = Shop(tmp_path, None, "X-Partner-Key"), [], Reader.digests

    def record_digests(reader, response):
        stored[:] = digests(reader, response)
        return stored

    with partner_app(shop, {}) as client, mock.patch.object(Reader, "digests", record_digests):
        shop.buy(client, "ada", RANDOM_KEY, GUEST_COOKIES)
    assert stored[:3] == BASIC_DIGESTS
    assert [digest.partition(":")[0] for digest in stored[3:]] == ["gateway", "guest", "user"]


@pytest.mark.parametrize("app", [flask_app, fastapi_app, django_app])
def test_a_check_runs_even_if_the_locks_function_raises(tmp_path, app):
    shop = Shop(tmp_path, OUTSIDE)
    with app(shop, {"lock": mock.Mock(side_effect=KeyError)}) as client:
        assert shop.buy(client, "eve") == 401
        with contextlib.suppress(KeyError):  # FastAPI's test client raises the error.
            assert shop.buy(client, "ada") == 500
    assert shop.sales == 0
