"""A server for tests/http/conformance, whose view forwards each request to the suite's origin.

    python3 framework_target.py (django | django-async | flask | fastapi) (once | plain)

With `plain`, the view has no @once. Django's middleware and Flask's extension then honour a key by themselves, and
FastAPI uses `onceflight.asgi`. The options are those of wsgi_target.py that @once supports.
"""

import socket
import sys
from urllib.parse import quote

import asgi_target
import wsgi_target

ALLOWED_ORIGINS = ["https://shop.example", "https://shop.example.org"]
METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
# The framework applies the CORS policy, so the origin must not see these headers.
NOT_FORWARDED = {*wsgi_target.HOPS, "origin", "onceflight-attempt"}

config = wsgi_target.options()
forward = asgi_target.Forward(config["origin"])
options = {
    **({"wait": config["wait_ms"] / 1000} if "wait_ms" in config else {"wait": 30}),
    **({"keep_for": config["ttl_ms"] / 1000} if "ttl_ms" in config else {}),
    "ignore_fields": config.get("ignore_fields", ()),
}


def call_origin(method, path, query, headers, body):
    passed = {name: value.encode("latin-1") for name, value in headers if name.lower() not in NOT_FORWARDED}
    return forward.ask(None, method, quote(path) + (f"?{query}" if query else ""), passed, body)


def is_upload(content_type):
    """Returns whether the body is a multipart form, whose raw bytes the framework has already consumed."""
    return content_type.startswith("multipart/")


def engine():
    from sqlalchemy import create_engine

    kind, _, rest = config["store"].partition(":")
    schemes = {"sqlite": "sqlite:///", "postgres": "postgresql+psycopg:", "mysql": "mysql+mysqldb:"}
    return create_engine(schemes[kind] + rest, pool_size=8, max_overflow=64)


def by_uvicorn(app):
    listener = socket.create_server(("127.0.0.1", 0), backlog=256)
    print("listening on {}:{}".format(*listener.getsockname()), flush=True)
    asgi_target.by_uvicorn(app, listener)


def flask(has_once):
    from flask import Flask, Response, request
    from flask_cors import CORS
    from sqlalchemy.orm import scoped_session, sessionmaker

    from onceflight.flask import Idempotency, once

    class Bare(Response):
        default_mimetype = None

    def view(path):
        query, body = request.query_string.decode(), request.get_data()
        status, headers, content = call_origin(request.method, request.path, query, request.headers.items(), body)
        return Bare(content, status, headers)

    app, session = Flask("shop"), scoped_session(sessionmaker(engine()))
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

    from onceflight import asgi
    from onceflight.fastapi import IdempotencyMiddleware, once

    async def view(request, path, session):
        body = b"" if is_upload(request.headers.get("content-type", "")) else await request.body()
        arguments = request.method, request.scope["path"], request.url.query, request.headers.items(), body
        status, headers, content = await asgi_target.asyncio.wrap_future(
            forward.threads.submit(call_origin, *arguments)
        )
        is_buffered = isinstance(content, bytes)
        response = Response(content, status) if is_buffered else StreamingResponse(forward.pieces(content), status)
        response.raw_headers += [(name.lower().encode(), value.encode("latin-1")) for name, value in headers]
        return response

    async def sessions():
        with Session(database) as session:
            yield session

    app, database = FastAPI(), engine()
    view.__annotations__ = {"request": Request, "path": str, "session": Session}
    view.__defaults__ = (Depends(sessions),)
    app.add_api_route("/{path:path}", once(view) if has_once else view, methods=METHODS)
    app.add_middleware(CORSMiddleware, allow_origins=ALLOWED_ORIGINS, allow_methods=METHODS)
    if has_once:
        app.add_middleware(IdempotencyMiddleware, **options)
    by_uvicorn(app if has_once else wsgi_target.idempotency(asgi.Idempotency, config, app))


urlpatterns = []


def cors(get_response):
    """A minimal equivalent of django-cors-headers."""

    def allow(request):
        response = get_response(request)
        if request.headers.get("Origin") in ALLOWED_ORIGINS:
            response["Access-Control-Allow-Origin"] = request.headers["Origin"]
        return response

    return allow


def django(has_once, is_async=False):
    from django.conf import settings

    url = engine().url
    settings.configure(
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF="__main__",
        INSTALLED_APPS=["onceflight.django"],
        MIDDLEWARE=["__main__.cors", "onceflight.django.IdempotencyMiddleware"][is_async:],
        ONCEFLIGHT={name.upper(): value for name, value in options.items()},
        DATABASES={
            "default": {
                "ENGINE": f"django.db.backends.{url.get_backend_name()}".replace("sqlite", "sqlite3"),
                "NAME": url.database,
                "USER": url.username or "",
                "PASSWORD": url.password or "",
                "HOST": url.host or "",
                "PORT": url.port or "",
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
        status, headers, content = call_origin(request.method, request.path, query, request.headers.items(), body)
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
