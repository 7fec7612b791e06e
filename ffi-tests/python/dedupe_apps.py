"""Flask, Starlette and Django applications that use `run` and `@dedupe`, for test_servers.py.

The tables are created at import, as in a typical application. Each execution appends a line to $ONCEFLIGHT_TEST_LOG.
"""

import os
import time

from onceflight import Table, dedupe

import support  # noqa: F401  finds the package

table = Table()
store = Table(os.environ["ONCEFLIGHT_TEST_URL"])


def render(name):
    """Logs an execution, and takes long enough for concurrent requests to join it."""
    with open(os.environ["ONCEFLIGHT_TEST_LOG"], "a") as file:
        file.write(f"{name}\n")
    time.sleep(0.3)
    return name


def flask():
    from flask import Flask, make_response, request, session

    app = Flask(__name__)
    app.secret_key = "of a test"

    @app.before_request
    def greet():
        session["user"] = request.args.get("user")

    @app.get("/page")
    @dedupe(table, key=lambda: request.path)
    def page():
        return make_response(render("page"))

    @app.get("/stored/<name>")
    def stored(name):
        return store.run(name, lambda: render(name))

    return app


def starlette():
    from starlette.applications import Starlette
    from starlette.concurrency import run_in_threadpool
    from starlette.middleware import Middleware
    from starlette.middleware.sessions import SessionMiddleware
    from starlette.responses import PlainTextResponse
    from starlette.routing import Route

    @dedupe(table, key=lambda path: path)
    async def make_page(path):
        return PlainTextResponse(await run_in_threadpool(render, "page"))

    async def page(request):
        request.session["user"] = request.query_params["user"]
        return await make_page(request.url.path)

    async def stored(request):
        name = request.path_params["name"]
        return PlainTextResponse(await store.aio.run(name, lambda: run_in_threadpool(render, name)))

    routes = [Route("/page", page), Route("/stored/{name}", stored)]
    return Starlette(routes=routes, middleware=[Middleware(SessionMiddleware, secret_key="of a test")])


def django():
    import django
    from django.conf import settings
    from django.core.handlers.wsgi import WSGIHandler
    from django.http import HttpResponse
    from django.urls import path

    settings.configure(
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        SECRET_KEY="of a test",
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    )
    django.setup()

    @dedupe(table, key=lambda path: path)
    def make_page(path):
        return HttpResponse(render("page"))

    def page(request):
        request.session["user"] = request.GET["user"]
        return make_page(request.path)

    def stored(request, name):
        return HttpResponse(store.run(name, lambda: render(name)))

    globals()["urlpatterns"] = [path("page", page), path("stored/<name>", stored)]
    return WSGIHandler()


application = None
if framework := os.environ.get("ONCEFLIGHT_TEST_PAGES"):
    application = {"flask": flask, "django": django, "starlette": starlette}[framework]()
