"""A server for tests/http/conformance, whose view forwards each request to the suite's origin.

    python3 framework_target.py (django | django-async | flask | fastapi) (once | plain)

With `plain`, the view has no @once. Django's middleware and Flask's extension then honour a key by themselves, and
FastAPI uses `onceflight.asgi`. The options are those of wsgi_target.py that @once supports. The view applies the
origin's `x-session` header to the framework's own session (see the suite's test_sessions.py).
"""

import socket
import sys
import uuid
from functools import partial
from urllib.parse import quote

import asgi_target
import wsgi_target

from onceflight._once import leases, work

ALLOWED_ORIGINS = ["https://shop.example", "https://shop.example.org"]
METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
# The framework applies the CORS policy, so the origin must not see these headers.
NOT_FORWARDED = {*wsgi_target.HOPS, "origin", "onceflight-attempt"}
SECRET_KEY = "of a test"
SESSION_COOKIE = "shop_session"

config = wsgi_target.options()
forward = asgi_target.Forward(config["origin"])
options = {
    **({"wait": config["wait_ms"] / 1000} if "wait_ms" in config else {"wait": 30}),
    **({"keep_for": config["ttl_ms"] / 1000} if "ttl_ms" in config else {}),
    "ignore_fields": config.get("ignore_fields", ()),
}
# These limits are constants in @once.
if "lease_ms" in config:
    leases.LEASE = config["lease_ms"] / 1000
if "max_response" in config:
    work.MAX_RESPONSE_LEN = work.MAX_MYSQL_RESPONSE_LEN = config["max_response"]
# A view waits for a locked SQLite file for as long as its own connection does, and tries again until `wait` ends.
sqlite_options = {}
if "store_timeout_ms" in config and config["store"].startswith("sqlite:"):
    options["wait"] = sqlite_options["timeout"] = config["store_timeout_ms"] / 1000


def call_origin(method, path, query, headers, body, change_session, execution=None):
    passed = {name: value.encode("latin-1") for name, value in headers if name.lower() not in NOT_FORWARDED}
    target = quote(path) + (f"?{query}" if query else "")
    status, fields, content = forward.ask(execution, method, target, passed, body)
    if change := dict(fields).get("x-session"):
        change_session(change)
        fields = [field for field in fields if field[0] != "set-cookie"]
    return status, fields, content


def change_cookie_session(session, render_form, change):
    """Changes a session of Flask or Starlette."""
    if change == "logout":
        session.clear()
    elif change == "form":
        render_form()
    else:
        session["user_id" if change == "login" else "cart"] = uuid.uuid4().hex


def change_django_session(request, change):
    from django.contrib import auth
    from django.template import Context

    from onceflight.django.templatetags.onceflight import idempotency_key

    if change == "login":
        auth.login(request, auth.get_user_model().objects.create(username=uuid.uuid4().hex))
    elif change == "logout":
        auth.logout(request)
    elif change == "form":
        idempotency_key(Context({"request": request}))
    else:
        request.session["cart"] = uuid.uuid4().hex


def is_upload(content_type):
    """Returns whether the body is a multipart form, whose raw bytes the framework has already consumed."""
    return content_type.startswith("multipart/")


def engine():
    from sqlalchemy import create_engine

    kind, _, rest = config["store"].partition(":")
    schemes = {"sqlite": "sqlite:///", "postgres": "postgresql+psycopg:", "mysql": "mysql+mysqldb:"}
    return create_engine(schemes[kind] + rest, pool_size=8, max_overflow=64, connect_args=sqlite_options)


def by_uvicorn(app):
    listener = socket.create_server(("127.0.0.1", 0), backlog=256)
    print("listening on {}:{}".format(*listener.getsockname()), flush=True)
    asgi_target.by_uvicorn(app, listener)


def flask(has_once):
    from flask import Flask, Response, request
    from flask import session as cookie_session
    from flask_cors import CORS
    from sqlalchemy.orm import scoped_session, sessionmaker

    from onceflight.flask import Idempotency, idempotency_key, once

    class Bare(Response):
        default_mimetype = None

    def view(path):
        query, body = request.query_string.decode(), request.get_data()
        arguments = request.method, request.path, query, request.headers.items(), body
        change_session = partial(change_cookie_session, cookie_session, idempotency_key)
        status, headers, content = call_origin(*arguments, change_session)
        return Bare(content, status, headers)

    app, session = Flask("shop"), scoped_session(sessionmaker(engine()))
    app.config.update(SECRET_KEY=SECRET_KEY, SESSION_COOKIE_NAME=SESSION_COOKIE)
    app.teardown_appcontext(lambda error: session.remove())
    app.add_url_rule("/<path:path>", "view", once(view) if has_once else view, methods=METHODS)
    CORS(app, origins=ALLOWED_ORIGINS, always_send=False, vary_header=False)
    Idempotency(app, session, **options)
    wsgi_target.by_wsgiref(app)


def fastapi(has_once):
    from fastapi import Depends, FastAPI, Request, Response
    from fastapi.middleware.cors import CORSMiddleware
    from fastapi.responses import StreamingResponse
    from sqlalchemy.orm import Session
    from starlette.middleware.sessions import SessionMiddleware

    from onceflight import asgi
    from onceflight.fastapi import IdempotencyMiddleware, idempotency_key, once

    async def view(request, path, session, user):
        body = b"" if is_upload(request.headers.get("content-type", "")) else await request.body()
        arguments = request.method, request.scope["path"], request.url.query, request.headers.items(), body
        change_session = partial(change_cookie_session, request.session, partial(idempotency_key, request))
        status, headers, content = await asgi_target.asyncio.wrap_future(
            forward.threads.submit(call_origin, *arguments, change_session, request.scope.get(asgi.EXECUTION))
        )
        is_buffered = isinstance(content, bytes)
        response = Response(content, status) if is_buffered else StreamingResponse(forward.pieces(content), status)
        response.raw_headers += [(name.lower().encode(), value.encode("latin-1")) for name, value in headers]
        return response

    async def sessions():
        with Session(database) as session:
            yield session

    async def current_user(request: Request):
        return request.session.get("user_id")

    app, database = FastAPI(), engine()
    view.__annotations__ = {"request": Request, "path": str, "session": Session}
    view.__defaults__ = (Depends(sessions), Depends(current_user))
    app.add_api_route("/{path:path}", once(view) if has_once else view, methods=METHODS)
    app.add_middleware(CORSMiddleware, allow_origins=ALLOWED_ORIGINS, allow_methods=METHODS)
    if has_once:
        app.add_middleware(IdempotencyMiddleware, **options)
    app.add_middleware(SessionMiddleware, secret_key=SECRET_KEY, session_cookie=SESSION_COOKIE)
    if not has_once:
        app.add_middleware(partial(wsgi_target.idempotency, asgi.Idempotency, config))
    by_uvicorn(app)


urlpatterns = []


def cors(get_response):
    """A minimal equivalent of django-cors-headers."""
    from django.utils.deprecation import MiddlewareMixin

    class Cors(MiddlewareMixin):
        def process_response(self, request, response):
            if request.headers.get("Origin") in ALLOWED_ORIGINS:
                response["Access-Control-Allow-Origin"] = request.headers["Origin"]
            return response

    return Cors(get_response)


cors.async_capable = True


def django(has_once, is_async=False):
    from django.conf import settings

    url = engine().url
    settings.configure(
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF="__main__",
        INSTALLED_APPS=[
            "django.contrib.auth",
            "django.contrib.contenttypes",
            "django.contrib.sessions",
            "onceflight.django",
        ],
        SECRET_KEY=SECRET_KEY,
        MIDDLEWARE=[
            "__main__.cors",
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "onceflight.django.IdempotencyMiddleware",
        ],
        ONCEFLIGHT={name.upper(): value for name, value in options.items()},
        DATABASES={
            "default": {
                "ENGINE": f"django.db.backends.{url.get_backend_name()}".replace("sqlite", "sqlite3"),
                "NAME": url.database,
                "USER": url.username or "",
                "PASSWORD": url.password or "",
                "HOST": url.host or "",
                "PORT": url.port or "",
                "OPTIONS": sqlite_options,
            }
        },
    )
    from django.core.asgi import get_asgi_application
    from django.core.management import call_command
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse, StreamingHttpResponse
    from django.urls import re_path

    app = get_asgi_application() if is_async else get_wsgi_application()
    call_command("migrate", verbosity=0)
    from onceflight.django import once

    def view(request):
        body = b"" if is_upload(request.content_type) else request.body
        query = request.META["QUERY_STRING"]
        arguments = request.method, request.path, query, request.headers.items(), body
        status, headers, content = call_origin(*arguments, partial(change_django_session, request))
        if isinstance(content, bytes):
            response = HttpResponse(content, status=status, content_type="text/plain")
        else:
            response = StreamingHttpResponse(forward.pieces(content) if is_async else content, status=status)
        for name, value in headers:
            if name.lower() == "set-cookie":
                response.cookies.load(value)
            else:
                response[name] = value
        return response

    urlpatterns.append(re_path("", once(view) if has_once else view))
    (by_uvicorn if is_async else wsgi_target.by_wsgiref)(app)


if __name__ == "__main__":
    serve = {"flask": flask, "fastapi": fastapi, "django": django, "django-async": lambda it: django(it, True)}
    serve[sys.argv[1]](sys.argv[2] == "once")
