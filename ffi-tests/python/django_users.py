"""Sends duplicate payments to a Django application with two users, and prints each response under WSGI and ASGI.

The first user pays from two sessions, and pays once more after the site's secret key has been rotated.
"""

import asyncio
import io
import sys
import tempfile
from contextlib import redirect_stdout
from wsgiref.util import setup_testing_defaults

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from recipe_text import example

import support  # noqa: F401 # This puts the package on the path.

# The database must be a file, because Django queries it on another thread under ASGI.
directory = tempfile.TemporaryDirectory()
settings.configure(
    SECRET_KEY="of a test",
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{directory.name}/users.db"}},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
)
django.setup()

from django.contrib.auth.models import User  # noqa: E402
from django.core.asgi import get_asgi_application  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.core.wsgi import get_wsgi_application  # noqa: E402
from django.db import connection  # noqa: E402
from django.http import HttpResponse  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import path  # noqa: E402

from onceflight import asgi, wsgi  # noqa: E402

SITE_PASSWORD = "Basic c2hvcDp0ZWE="

urlpatterns = [
    path("pay", lambda request: HttpResponse(f"{request.user} paid {request.body.decode()}")),
    path("tags/<name>", lambda request, name: HttpResponse(name)),
]


def log_in(name):
    client = Client()
    client.force_login(User.objects.get_or_create(username=name)[0])
    return client.cookies["sessionid"].value


def pay(app, session, key="order-1", route="/pay"):
    environ = {"REQUEST_METHOD": "POST", "HTTP_IDEMPOTENCY_KEY": key, "CONTENT_LENGTH": "1"}
    environ["PATH_INFO"] = route.encode().decode("latin-1")
    environ.update({"HTTP_COOKIE": f"sessionid={session}", "wsgi.input": io.BytesIO(b"7")})
    setup_testing_defaults(environ)
    head = []
    body = b"".join(app(environ, lambda *arguments: head.extend(arguments))).decode()
    print(body, "again" if ("Idempotent-Replayed", "true") in head[1] else "")


async def pay_over_asgi(app, sessions, key="order-1"):
    for session in sessions:
        headers = [(b"idempotency-key", key.encode()), (b"cookie", f"sessionid={session}".encode())]
        scope = {"type": "http", "method": "POST", "path": "/pay", "query_string": b"", "headers": headers}
        incoming, sent = [{"type": "http.request", "body": b"7"}], []

        async def receive(incoming=incoming):
            return incoming.pop() if incoming else await asyncio.Event().wait()

        async def send(message, sent=sent):
            sent.append(message)

        await app(scope, receive, send)
        body = b"".join(message.get("body", b"") for message in sent).decode()
        print(body, "again" if b"idempotent-replayed" in dict(sent[0]["headers"]) else "")


def check_paths(app, session):
    with redirect_stdout(io.StringIO()) as output:
        for name in "café", "café", "чай", "чай":
            pay(app, session, route=f"/tags/{name}")
    assert output.getvalue().splitlines() == ["café ", "café again", "чай ", "чай again"], output.getvalue()


def break_connection():
    """Closes this thread's connection without Django's knowledge, as a restart of a database server does."""
    connection.ensure_connection()
    connection.connection.close()


def check_reconnection(by_wsgi, by_asgi, session):
    with redirect_stdout(io.StringIO()) as output:
        break_connection()
        pay(by_wsgi, session, "order-3")
        asyncio.run(sync_to_async(break_connection)())
        asyncio.run(pay_over_asgi(by_asgi, [session], "order-3"))
    assert output.getvalue().splitlines() == ["ada paid 7 "] * 2, output.getvalue()


def pay_behind_password(wsgi_principal, asgi_principal, sessions):
    """Returns the responses of a site whose server has checked a common password, under WSGI and then under ASGI."""
    by_wsgi = wsgi.Idempotency(get_wsgi_application(), "memory:", principal=wsgi_principal)
    by_asgi = asgi.Idempotency(get_asgi_application(), "memory:", principal=asgi_principal)

    def wsgi_server(environ, start_response):
        return by_wsgi({**environ, "HTTP_AUTHORIZATION": SITE_PASSWORD, "REMOTE_USER": "shop"}, start_response)

    async def asgi_server(scope, receive, send):
        headers = [*scope["headers"], (b"authorization", SITE_PASSWORD.encode())]
        await by_asgi({**scope, "headers": headers, "user": User(username="shop")}, receive, send)

    with redirect_stdout(io.StringIO()) as output:
        for session in sessions:
            pay(wsgi_server, session)
        asyncio.run(pay_over_asgi(asgi_server, sessions))
    return ["carried-out" if "carried-out" in line else line.strip() for line in output.getvalue().splitlines()]


def check_site_wide_password(sessions):
    """Checks that users behind one password read only their own responses, and runs the example principals."""
    responses = pay_behind_password(wsgi.django_user, asgi.django_user, sessions)
    assert responses == ["ada paid 7", "ada paid 7 again", "carried-out", "carried-out"] * 2, responses

    remedy = {}
    exec(example("django_principals.py"), remedy)
    responses = pay_behind_password(remedy["wsgi_session_user"], remedy["asgi_session_user"], [*sessions, "stranger"])
    expected = ["ada paid 7", "ada paid 7 again", "bob paid 7", "AnonymousUser paid 7", "carried-out"]
    assert responses == expected * 2, responses

    for module, wrapper in (wsgi, "wsgi_session_user"), (asgi, "asgi_session_user"):
        application = get_wsgi_application() if module is wsgi else get_asgi_application()
        plain = module.Idempotency(application, "memory:", principal=module.django_user)
        wrapped = module.Idempotency(application, "memory:", principal=remedy[wrapper])
        assert wrapped.name_of("order-1", "/pay", user="pk 1") == plain.name_of("order-1", "/pay", user="ada")


def check_own_password(session):
    """Checks that a user with her own Basic password gets her replay although the retry lacks her session."""
    app = wsgi.Idempotency(get_wsgi_application(), "memory:", principal=wsgi.django_user)

    def server(environ, start_response):
        return app({**environ, "HTTP_AUTHORIZATION": "Basic YWRhOnRlYQ==", "REMOTE_USER": "ada"}, start_response)

    with redirect_stdout(io.StringIO()) as output:
        pay(server, session)
        pay(server, "none")
    assert output.getvalue().splitlines() == ["ada paid 7 ", "ada paid 7 again"], output.getvalue()


def main():
    call_command("migrate", verbosity=0)
    sessions = [log_in("ada"), log_in("ada"), log_in("bob"), "none"]
    by_wsgi = wsgi.Idempotency(get_wsgi_application(), "memory:", principal=wsgi.django_user)
    for session in sessions:
        pay(by_wsgi, session)
    by_asgi = asgi.Idempotency(get_asgi_application(), "memory:", principal=asgi.django_user)
    asyncio.run(pay_over_asgi(by_asgi, sessions))
    for app in (by_wsgi, by_asgi):
        names = {app.name_of("order-1", "/pay", user=user) for user in ("ada", "1", 1, "pk 1")}
        assert len(names) == 1 and names != {app.name_of("order-1", "/pay", user="bob")}
    check_paths(by_wsgi, sessions[0])
    check_site_wide_password(sessions)
    check_own_password(sessions[0])
    check_reconnection(by_wsgi, by_asgi, sessions[0])

    settings.SECRET_KEY_FALLBACKS, settings.SECRET_KEY = [settings.SECRET_KEY], "a new one"
    pay(by_wsgi, sessions[0], "order-2")
    asyncio.run(pay_over_asgi(by_asgi, [sessions[1]], "order-2"))


if __name__ == "__main__":
    sys.exit(main())
