"""The server under test of tests/http/conformance: a view in a web framework that asks the suite's origin.

    python3 framework_target.py (django | django-async | flask | fastapi) (once | plain)

`plain`: the view has no @once. Then Django's and Flask's middlewares honour a key by themselves, and FastAPI has
`onceflight.asgi`. Options are those of wsgi_target.py, as far as @once has them.
"""

import socket
import sys
from urllib.parse import quote

import asgi_target
import wsgi_target

PAGES = ["https://shop.example", "https://shop.example.org"]
METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
# The framework decides which pages may read an answer, and not the origin.
LEFT_OUT = {*wsgi_target.HOPS, "origin", "onceflight-attempt"}

told = wsgi_target.options()
forward = asgi_target.Forward(told["origin"])
chosen = {
    **({"wait": told["wait_ms"] / 1000} if "wait_ms" in told else {"wait": 30}),
    **({"keep_for": told["ttl_ms"] / 1000} if "ttl_ms" in told else {}),
    "ignore_fields": told.get("ignore_fields", ()),
}


def ask(method, path, query, headers, body):
    passed = {name: value.encode("latin-1") for name, value in headers if name.lower() not in LEFT_OUT}
    return forward.ask(None, method, quote(path) + (f"?{query}" if query else ""), passed, body)


def is_upload(content_type):
    """The framework has read it as a form, and its bytes are gone."""
    return content_type.startswith("multipart/")


def engine():
    from sqlalchemy import create_engine

    kind, _, rest = told["store"].partition(":")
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
        status, headers, content = ask(request.method, request.path, query, request.headers.items(), body)
        return Bare(content, status, headers)

    app, session = Flask("shop"), scoped_session(sessionmaker(engine()))
    app.teardown_appcontext(lambda error: session.remove())
    app.add_url_rule("/<path:path>", "view", once(view) if has_once else view, methods=METHODS)
    CORS(app, origins=PAGES, always_send=False, vary_header=False)
    Idempotency(app, session, **chosen)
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
        asked = request.method, request.scope["path"], request.url.query, request.headers.items(), body
        status, headers, content = await asgi_target.asyncio.wrap_future(forward.threads.submit(ask, *asked))
        is_whole = isinstance(content, bytes)
        response = Response(content, status) if is_whole else StreamingResponse(forward.pieces(content), status)
        response.raw_headers += [(name.lower().encode(), value.encode("latin-1")) for name, value in headers]
        return response

    async def sessions():
        with Session(database) as session:
            yield session

    app, database = FastAPI(), engine()
    view.__annotations__ = {"request": Request, "path": str, "session": Session}
    view.__defaults__ = (Depends(sessions),)
    app.add_api_route("/{path:path}", once(view) if has_once else view, methods=METHODS)
    app.add_middleware(CORSMiddleware, allow_origins=PAGES, allow_methods=METHODS)
    if has_once:
        app.add_middleware(IdempotencyMiddleware, **chosen)
    by_uvicorn(app if has_once else wsgi_target.idempotency(asgi.Idempotency, told, app))


urlpatterns = []


def cors(get_response):
    """As django-cors-headers does it."""

    def allow(request):
        response = get_response(request)
        if request.headers.get("Origin") in PAGES:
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
        ONCEFLIGHT={name.upper(): value for name, value in chosen.items()},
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
        status, headers, content = ask(request.method, request.path, query, request.headers.items(), body)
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
