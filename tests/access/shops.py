"""Serves each Python shop below its own name, until standard input ends: shops.py STORE_DIRECTORY

The first line of the output has the addresses of the WSGI and the ASGI server. On any other path, the WSGI server is
the unprotected backend of the servers that are not written in Python.
"""

import io
import logging
import os
import socket
import sys
import threading
import uuid
from wsgiref.simple_server import WSGIRequestHandler, make_server

import django
import fastapi
import flask
import uvicorn
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from starlette.authentication import SimpleUser
from werkzeug.middleware.dispatcher import DispatcherMiddleware

import onceflight.fastapi
import onceflight.flask
from onceflight import asgi, wsgi

ROUTE_KEYS = {"orders": None, "pay": "order {order}"}
urlpatterns = []


class QuietHandler(WSGIRequestHandler):
    def log_request(self, *arguments):
        pass


def receipt(response_class, request):
    """Returns a response that names its request, and logs the customer in."""
    response = response_class(request.headers["X-Request"])
    response.set_cookie("customer", uuid.uuid4().hex)
    return response


def wsgi_backend(environ, start_response):
    return receipt(flask.Response, flask.Request(environ))(environ, start_response)


async def asgi_backend(scope, receive, send):
    await receipt(fastapi.Response, fastapi.Request(scope))(scope, receive, send)


def flask_shop(folder):
    app = flask.Flask("shop")
    onceflight.flask.Idempotency(app, f"sqlite:///{folder}/flask.db")
    for route, key in ROUTE_KEYS.items():

        @app.post(f"/{route}/<order>", endpoint=route)
        @onceflight.flask.once(key=key)
        def view(order):
            return receipt(flask.Response, flask.request)

    return app


def fastapi_shop(folder):
    app = fastapi.FastAPI()
    app.add_middleware(onceflight.fastapi.IdempotencyMiddleware, db=f"sqlite:///{folder}/fastapi.db")
    for route, key in ROUTE_KEYS.items():

        @app.post(f"/fastapi/{route}/{{order}}")
        @onceflight.fastapi.once(key=key)
        def endpoint(order: str, request: fastapi.Request):
            return receipt(fastapi.Response, request)

    return app


def django_shop(folder):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/django.db", "CONN_MAX_AGE": None}
    settings.configure(
        SECRET_KEY="of a test",
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        DATABASES={"default": database},
        INSTALLED_APPS=["onceflight.django"],
        MIDDLEWARE=["onceflight.django.IdempotencyMiddleware"],
    )
    django.setup()
    from onceflight.django import once

    call_command("migrate", verbosity=0)
    for route, key in ROUTE_KEYS.items():

        @once(key=key)
        def view(request, order):
            return receipt(HttpResponse, request)

        urlpatterns.append(path(f"{route}/<order>", view))
    return get_wsgi_application()


def wsgi_shops(folder):
    def account(environ):
        return environ.get("HTTP_X_ACCOUNT", "")

    store = f"sqlite:{folder}/wsgi.db"
    shops = {
        "/wsgi": wsgi.Idempotency(wsgi_backend, store),
        "/wsgi-account": wsgi.Idempotency(wsgi_backend, store, principal=account),
        "/flask": flask_shop(folder),
        "/django": django_shop(folder),
    }
    dispatch = DispatcherMiddleware(wsgi_backend, shops)

    def read_body_and_dispatch(environ, start_response):
        # Closing a socket with unread data would reset the connection, and could discard the response.
        environ["wsgi.input"] = io.BytesIO(flask.Request(environ).get_data())
        return dispatch(environ, start_response)

    return read_body_and_dispatch


def asgi_shops(folder):
    middleware = asgi.Idempotency(asgi_backend, f"sqlite:{folder}/asgi.db")

    async def authenticate(scope, receive, send):
        if login := fastapi.Request(scope).cookies.get("sid"):
            scope["user"] = SimpleUser(login)
        await middleware(scope, receive, send)

    shops = {"asgi": middleware, "asgi-user": authenticate, "fastapi": fastapi_shop(folder)}

    async def dispatch(scope, receive, send):
        await shops[scope["path"].split("/")[1]](scope, receive, send)

    return dispatch


def main(folder):
    logging.disable(logging.WARNING)
    wsgi_server = make_server("127.0.0.1", 0, wsgi_shops(folder), handler_class=QuietHandler)
    asgi_server = uvicorn.Server(uvicorn.Config(asgi_shops(folder), lifespan="off"))
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=wsgi_server.serve_forever).start()
    threading.Thread(target=asgi_server.run, args=[[listener]]).start()
    print(f"127.0.0.1:{wsgi_server.server_port} 127.0.0.1:{listener.getsockname()[1]}", flush=True)
    sys.stdin.read()
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
