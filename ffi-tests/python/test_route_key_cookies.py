"""Tests what a replay of `@once(key=)` gives a guest, in Django, Flask and FastAPI.

Each shop has a sign-up that creates a login cookie, changes the cart's cookie, and deletes a coupon's. A GET returns
the framework's session cookie, or in Django its CSRF cookie. The header `User` names a verified user.
"""

import asyncio
import contextlib
import uuid
from types import ModuleType, SimpleNamespace
from typing import Annotated, Optional

import fastapi
import flask
import pytest
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse
from django.middleware.csrf import get_token
from django.test import override_settings
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from fastapi.testclient import TestClient
from starlette.middleware.sessions import SessionMiddleware
from test_credentials import django_database, wsgi_client  # noqa: F401 # pytest finds the fixture by its name.

import onceflight.fastapi
import onceflight.flask
from onceflight._http.rules import no_field
from onceflight._once.bodies import MAX_COMPARED_LEN
from onceflight._once.callers import GUEST
from onceflight._once.options import Options
from onceflight._once.readers import Reader, Session

ROUTE_KEY = "account {account}"
CONSENT = "consent=necessary-statistics"
TOKEN = "an access token"
ALL_COOKIES = {"login", "cart", "coupon"}


def welcome(response):
    response.set_cookie("login", uuid.uuid4().hex)
    response.set_cookie("cart", "paid")
    response.delete_cookie("coupon")
    return response


def flask_shop(folder, key=ROUTE_KEY):
    app = flask.Flask("shop")
    app.secret_key = "of a test"
    onceflight.flask.Idempotency(app, f"sqlite:///{folder}/shop.db", user=lambda: flask.request.headers.get("User"))

    @app.get("/")
    def form():
        flask.session["visitor"] = uuid.uuid4().hex
        return ""

    @app.get("/guest")
    def add_guest_id():
        flask.session[GUEST] = uuid.uuid4().hex
        return ""

    @app.post("/<account>")
    @onceflight.flask.once(key=key)
    def sign_up(account):
        flask.session["account"] = account
        return welcome(flask.Response(TOKEN))

    return wsgi_client(app)


def fastapi_shop(folder, key=ROUTE_KEY):
    app = fastapi.FastAPI()
    app.add_middleware(SessionMiddleware, secret_key="of a test")
    app.add_middleware(onceflight.fastapi.IdempotencyMiddleware, db=f"sqlite:///{folder}/shop.db")

    def authenticate(request: fastapi.Request):
        return request.headers.get("User")

    @app.get("/")
    def form(request: fastapi.Request):
        request.session["visitor"] = uuid.uuid4().hex

    @app.get("/guest")
    def add_guest_id(request: fastapi.Request):
        request.session[GUEST] = uuid.uuid4().hex

    @app.post("/{account}")
    @onceflight.fastapi.once(key=key)
    def sign_up(account: str, request: fastapi.Request, user: Annotated[Optional[str], fastapi.Depends(authenticate)]):
        request.session["account"] = account
        return welcome(fastapi.Response(TOKEN))

    return TestClient(app)


def authentication_middleware(get_response):
    def authenticate(request):
        request.user = SimpleNamespace(pk=request.headers.get("User"), is_authenticated="User" in request.headers)
        return get_response(request)

    return authenticate


@contextlib.contextmanager
def django_shop(folder, key=ROUTE_KEY):
    from onceflight.django import once

    def start_session(request):
        request.session["visitor"] = uuid.uuid4().hex
        return HttpResponse()

    def add_guest_id(request):
        request.session[GUEST] = uuid.uuid4().hex
        return HttpResponse()

    @csrf_exempt
    @once(key=key)
    def sign_up(request, account):
        request.session["account"] = account
        return welcome(HttpResponse(TOKEN))

    urls = ModuleType("urls")
    urls.urlpatterns = [
        path("", lambda request: HttpResponse(get_token(request))),
        path("session", start_session),
        path("guest", add_guest_id),
        path("<account>", sign_up),
    ]
    middleware = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        f"{__name__}.authentication_middleware",
        "onceflight.django.IdempotencyMiddleware",
    ]
    engine = "django.contrib.sessions.backends.signed_cookies"
    with override_settings(ROOT_URLCONF=urls, MIDDLEWARE=middleware, SESSION_ENGINE=engine):
        yield wsgi_client(WSGIHandler())


SHOPS = pytest.mark.parametrize("shop", [flask_shop, fastapi_shop, django_shop])


def cookie_names(response):
    return {line.partition("=")[0].strip() for line in response.headers.get_list("Set-Cookie")}


def cookie_of_new_guest(client, page):
    client.cookies.clear()
    return client.get(page).headers["Set-Cookie"].partition(";")[0].strip()


def cookie_values(response):
    return dict(line.partition(";")[0].strip().split("=", 1) for line in response.headers.get_list("set-cookie"))


def replayed_cookies(client, cookies, headers=()):
    """Signs up twice for one account, and returns the names of the cookies that the replay sets or deletes."""
    url = f"/{uuid.uuid4().hex}"
    headers = {"Cookie": cookies, **dict(headers)}
    assert cookie_names(client.post(url, data={"password": "green tea"}, headers=headers)) >= ALL_COOKIES
    replay = client.post(url, data={"password": "green tea"}, headers=headers)
    assert "Idempotent-Replayed" in replay.headers
    return cookie_names(replay)


@SHOPS
def test_a_common_cookie_logs_no_second_guest_in(tmp_path, shop):
    with shop(tmp_path) as client:
        for cookies in CONSENT, f"ARRAffinity={'5d41' * 16}", "messages=welcome", "login=", 'login=""', "session=":
            assert replayed_cookies(client, cookies) == {"coupon"}, cookies


@SHOPS
def test_a_site_wide_password_logs_no_second_guest_in(tmp_path, shop):
    with shop(tmp_path) as client:
        assert replayed_cookies(client, CONSENT, {"Authorization": "Basic c2hvcDp0ZWE="}) == {"coupon"}


@SHOPS
def test_cookies_that_the_guest_has_sent_are_changed_and_deleted(tmp_path, shop):
    with shop(tmp_path) as client:
        assert replayed_cookies(client, "cart=tea; coupon=7") == {"cart", "coupon"}


@pytest.mark.parametrize(
    ("shop", "page"), [(flask_shop, "/"), (fastapi_shop, "/"), (django_shop, "/"), (django_shop, "/session")]
)
def test_only_the_first_guests_session_or_csrf_cookie_receives_new_cookies(tmp_path, shop, page):
    with shop(tmp_path) as client:
        assert replayed_cookies(client, cookie_of_new_guest(client, page)) >= ALL_COOKIES
        url = f"/{uuid.uuid4().hex}"
        ada = client.post(url, headers={"Cookie": cookie_of_new_guest(client, page)})
        bob = client.post(url, headers={"Cookie": cookie_of_new_guest(client, page)})
    assert "login" in cookie_names(ada)
    assert "login" not in cookie_names(bob)


@SHOPS
def test_a_verified_user_receives_new_cookies(tmp_path, shop):
    with shop(tmp_path) as client:
        assert replayed_cookies(client, CONSENT, {"User": "ada"}) >= ALL_COOKIES


@SHOPS
@pytest.mark.parametrize("cards", ["aa", "ab"])
def test_a_placeholder_is_emptied_instead_of_replaced_with_a_session(tmp_path, shop, cards):
    with shop(tmp_path) as client:
        url = f"/{uuid.uuid4().hex}"
        first, replay = (client.post(url, data={"card": card}, headers={"Cookie": "login=none"}) for card in cards)
    # The cookie could also be a paid cart, so it must not keep its value either.
    assert cookie_values(first)["login"] != ""
    assert cookie_values(replay)["login"] == ""


@SHOPS
def test_a_replay_of_a_client_key_creates_cookies_unless_a_stranger_could_send_it(tmp_path, shop):
    with shop(tmp_path, key=None) as client:
        short_key = {"Idempotency-Key": "7" * 19}
        assert replayed_cookies(client, f"{CONSENT}; cart=tea", short_key) == {"cart", "coupon"}
        assert replayed_cookies(client, f"sid={uuid.uuid4().hex}", short_key) >= ALL_COOKIES
        assert replayed_cookies(client, CONSENT, {"Idempotency-Key": "7" * 20}) >= ALL_COOKIES


BODIES = {
    "form": lambda password: {"data": {"password": password}},
    "json": lambda password: {"json": {"password": password}},
    "query": lambda password: {"params": {"password": password}},
}


def sign_up_twice(client, first, second, first_cookies="cart=tea", second_cookies=None):
    """Returns the second response."""
    url = f"/{uuid.uuid4().hex}"
    assert client.post(url, headers={"Cookie": first_cookies}, **first).text == TOKEN
    return client.post(url, headers={"Cookie": second_cookies or first_cookies}, **second)


@SHOPS
@pytest.mark.parametrize("body", BODIES.values(), ids=BODIES)
def test_only_the_same_payload_receives_a_guests_response(tmp_path, shop, body):
    with shop(tmp_path) as client:
        assert sign_up_twice(client, body("tea"), body("tea")).text == TOKEN
        other = sign_up_twice(client, body("tea"), body("pie"))
    assert (other.status_code, other.headers["Onceflight-Problem"]) == (200, "carried-out")
    assert TOKEN not in other.text
    assert {name: value.strip('"') for name, value in cookie_values(other).items()} == {"cart": "", "coupon": ""}


@SHOPS
def test_a_body_that_was_not_compared_receives_no_response(tmp_path, shop):
    """The bodies have the same length, which is all that is known of them."""
    first, second = ({"json": [password, "x" * MAX_COMPARED_LEN]} for password in ("tea", "pie"))
    with shop(tmp_path) as client:
        assert sign_up_twice(client, first, second).headers["Onceflight-Problem"] == "carried-out"


@SHOPS
def test_a_session_cookie_receives_no_response_with_another_payload(tmp_path, shop):
    first, second = map(BODIES["json"], ("tea", "pie"))
    with shop(tmp_path) as client:
        ada = cookie_of_new_guest(client, "/")
        bob = cookie_of_new_guest(client, "/")
        assert sign_up_twice(client, first, second, ada).headers["Onceflight-Problem"] == "carried-out"
        assert sign_up_twice(client, first, second, ada, bob).headers["Onceflight-Problem"] == "carried-out"


@SHOPS
def test_a_guests_id_receives_no_login_with_another_payload(tmp_path, shop):
    first, second = map(BODIES["form"], ("tea", "pie"))
    with shop(tmp_path) as client:
        guest = cookie_of_new_guest(client, "/guest")
        retry = sign_up_twice(client, first, first, guest)
        other = sign_up_twice(client, first, second, guest)
    assert retry.text == TOKEN
    assert "login" in cookie_names(retry)
    assert other.headers["Onceflight-Problem"] == "carried-out"
    assert TOKEN not in other.text
    # An old Starlette signs the caller's own session again for each response, with a new timestamp.
    cookies, own_session = cookie_values(other), guest.partition("=")[2]
    assert cookies.pop("session", own_session).rsplit(".", 2)[0] == own_session.rsplit(".", 2)[0]
    assert set(cookies) == {"coupon"}


@SHOPS
def test_a_second_tab_receives_the_response_despite_its_hidden_field(tmp_path, shop):
    first, second = ({"data": {"password": "tea", "idempotency_key": str(uuid.uuid4())}} for _ in range(2))
    with shop(tmp_path) as client:
        assert sign_up_twice(client, first, second, cookie_of_new_guest(client, "/guest")).text == TOKEN


def test_an_upload_reaches_a_flask_view_that_raises_the_limit(tmp_path):
    app = flask.Flask("uploads")
    app.config["MAX_CONTENT_LENGTH"] = 1000
    onceflight.flask.Idempotency(app, f"sqlite:///{tmp_path}/uploads.db")

    @app.post("/<name>")
    @onceflight.flask.once(key="upload {name}")
    def upload(name):
        flask.request.max_content_length = 10_000
        return str(len(flask.request.files["photo"].read()))

    with wsgi_client(app) as client:
        assert client.post("/cat", files={"photo": b"x" * 5000}).text == "5000"


def test_the_digest_of_a_payload_depends_on_the_applications_secret():
    def digest(secret):
        reader = Reader(Options(), no_field, Session(secret=secret), has_random_key=False, has_principal=False)
        return reader.digest_of_payload(b"a password")

    assert digest("first") == digest(b"first") != digest("second")


def test_an_endpoint_still_receives_the_body_that_was_compared(tmp_path):
    app = fastapi.FastAPI()
    app.add_middleware(onceflight.fastapi.IdempotencyMiddleware, db=f"sqlite:///{tmp_path}/once.db")

    @app.post("/forward")
    @onceflight.fastapi.once(key="order")
    async def forward(request: fastapi.Request):
        return (await asyncio.wait_for(request.receive(), 10))["body"]

    with TestClient(app) as client:
        assert client.post("/forward", content="tea").json() == "tea"
