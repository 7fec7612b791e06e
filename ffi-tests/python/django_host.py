"""Sends a fixed list of requests to a Django site, and prints as JSON what the site and its client have observed.

The site has onceflight only with the argument `onceflight`. With `integrations`, it also has Sentry, OpenTelemetry and
django-oauth-toolkit. Each variant needs its own process, because all of these patch Django.
"""

import asyncio
import json
import logging
import sys
import tempfile
import uuid
from contextlib import ExitStack
from datetime import timedelta
from itertools import product

import django
import httpx
from django.conf import settings

import support  # noqa: F401 # This puts the package on the path.

HAS_ONCEFLIGHT = "onceflight" in sys.argv
HAS_INTEGRATIONS = "integrations" in sys.argv
MAX_BODY_IN_MEMORY = 2000
CSRF_TOKEN = "c" * 32

directory = tempfile.TemporaryDirectory()
settings.configure(
    SECRET_KEY="of a test",
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DATA_UPLOAD_MAX_MEMORY_SIZE=MAX_BODY_IN_MEMORY,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{directory.name}/site.db"}},
    INSTALLED_APPS=[
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "django.contrib.sessions",
        "rest_framework.authtoken",
        *(["oauth2_provider"] if HAS_INTEGRATIONS else []),
        *(["onceflight.django"] if HAS_ONCEFLIGHT else []),
    ],
    # Creating the tables directly is faster than running their migrations.
    MIGRATION_MODULES=dict.fromkeys(["auth", "contenttypes", "sessions", "authtoken", "oauth2_provider"]),
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        f"{__name__}.Observer",
        *(["onceflight.django.IdempotencyMiddleware"] if HAS_ONCEFLIGHT else []),
    ],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
)
django.setup()

from django.contrib import messages  # noqa: E402
from django.contrib.auth.models import Group, User  # noqa: E402
from django.contrib.messages.storage.cookie import CookieStorage  # noqa: E402
from django.core import signals  # noqa: E402
from django.core.asgi import get_asgi_application  # noqa: E402
from django.core.exceptions import PermissionDenied  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.core.wsgi import get_wsgi_application  # noqa: E402
from django.db import connection, transaction  # noqa: E402
from django.db.backends.signals import connection_created  # noqa: E402
from django.db.models.signals import post_save  # noqa: E402
from django.http import HttpRequest, HttpResponse, StreamingHttpResponse  # noqa: E402
from django.shortcuts import redirect  # noqa: E402
from django.template import engines  # noqa: E402
from django.template.response import TemplateResponse  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import path  # noqa: E402
from django.utils import timezone  # noqa: E402
from django.utils.deprecation import MiddlewareMixin  # noqa: E402
from django.utils.functional import SimpleLazyObject  # noqa: E402
from rest_framework.authentication import SessionAuthentication, TokenAuthentication  # noqa: E402
from rest_framework.authtoken.models import Token  # noqa: E402
from rest_framework.exceptions import ValidationError  # noqa: E402
from rest_framework.parsers import FileUploadParser, FormParser, JSONParser, MultiPartParser  # noqa: E402
from rest_framework.permissions import IsAuthenticated  # noqa: E402
from rest_framework.response import Response  # noqa: E402
from rest_framework.throttling import BaseThrottle  # noqa: E402
from rest_framework.viewsets import ViewSet  # noqa: E402

if HAS_INTEGRATIONS:
    from oauth2_provider.contrib.rest_framework import IsAuthenticatedOrTokenHasScope, OAuth2Authentication
    from oauth2_provider.models import AccessToken

hooks = []
"""The hooks that the current request has run, in their order."""


class Observer(MiddlewareMixin):
    def process_request(self, request):
        hooks.append("process_request")

    def process_view(self, request, view, arguments, names):
        hooks.append("process_view")

    def process_exception(self, request, error):
        hooks.append(f"process_exception {error!r}")

    def process_template_response(self, request, response):
        hooks.append("process_template_response")
        return response

    def process_response(self, request, response):
        hooks.append(f"process_response {response.status_code} for {request.user}")
        return response


class Logs(logging.Handler):
    def emit(self, record):
        hooks.append(f"log {record.name}: {record.getMessage()}")


def observe_signals():
    for name in "request_started", "request_finished", "got_request_exception":
        getattr(signals, name).connect(lambda name=name, **_: hooks.append(name), weak=False)
    post_save.connect(lambda sender, **_: hooks.append(f"post_save {sender.__name__}"), weak=False)
    logging.getLogger().addHandler(Logs())


def observed(base, method):
    """Returns a subclass that adds each call of ``method`` to ``hooks``."""

    def call(self, *arguments):
        hooks.append(f"{base.__name__}.{method}")
        return getattr(base, method)(self, *arguments)

    return type(base.__name__, (base,), {method: call})


def save_order(request, text):
    """Writes a row. A group stands for an order, so that the site needs no models of its own."""
    Group.objects.create(name=f"{text} for {request.user}")
    transaction.on_commit(lambda: hooks.append("on_commit"))


def form_view(request, how):
    if how == "deny":
        raise PermissionDenied
    if how == "fail":
        raise ValueError("no stock")
    save_order(request, request.FILES["file"].read() if request.FILES else request.POST["item"])
    if how == "stream":
        return StreamingHttpResponse(iter([b"one", b"two"]))
    if how == "template":
        context = {"item": request.POST["item"], "unused": SimpleLazyObject(lambda: hooks.append("lazy value"))}
        return TemplateResponse(request, engines["django"].from_string("{{ item }}"), context)
    request.session["last order"] = uuid.uuid4().hex
    messages.success(request, how)
    return redirect("/done/")


async def async_view(request):
    await Group.objects.acreate(name=f"{request.POST['item']} for {await request.auser()}")
    return HttpResponse("ordered")


class Throttle(BaseThrottle):
    def allow_request(self, request, view):
        return "throttled" not in request.query_params


def api_view(decorator):
    authenticators = [SessionAuthentication, TokenAuthentication, *([OAuth2Authentication] if HAS_INTEGRATIONS else [])]
    permission = IsAuthenticatedOrTokenHasScope if HAS_INTEGRATIONS else IsAuthenticated

    class Orders(ViewSet):
        authentication_classes = [observed(base, "authenticate") for base in authenticators]
        permission_classes = [observed(permission, "has_permission")]
        throttle_classes = [observed(Throttle, "allow_request")]
        parser_classes = [JSONParser, FormParser, MultiPartParser, FileUploadParser]
        required_scopes = ["write"]

        @decorator
        def create(self, request):
            if "file" not in request.data and "item" not in request.data:
                raise ValidationError("no item")
            save_order(request, request.data["file"].size if request.FILES else request.data["item"])
            caller = [request.user, type(request.auth).__name__, type(request.successful_authenticator).__name__]
            return Response(list(map(str, caller)), 201)

    return Orders.as_view({"post": "create"})


def unchanged(view):
    return view


if HAS_ONCEFLIGHT:
    from onceflight.django import once

    DECORATORS = {"plain": unchanged, "once": once, "lock": once(lock="{request.headers[Lock]}", repeatable=True)}
else:
    DECORATORS = dict.fromkeys(["plain", "once", "lock"], unchanged)

VARIANTS = [(False, "plain"), (False, "once"), (True, "lock")]
"""Each pair is a value of ATOMIC_REQUESTS and a decorator. The nightly run has all combinations."""
if HAS_INTEGRATIONS:
    VARIANTS = list(product((False, True), DECORATORS))

urlpatterns = [
    route
    for style, decorator in DECORATORS.items()
    for route in (
        path(f"{style}/form/<how>", decorator(form_view)),
        path(f"{style}/async", decorator(async_view)),
        path(f"{style}/api", api_view(decorator)),
    )
]


def create_requests():
    """Creates a user, and returns the path and the arguments of each request by its name."""
    ada = User.objects.create(username="ada")
    login = Client()
    login.force_login(ada)
    cookies = f"sessionid={login.cookies['sessionid'].value}; csrftoken={CSRF_TOKEN}"
    session = {"Cookie": cookies, "X-CSRFToken": CSRF_TOKEN}
    token = {"Authorization": f"Token {Token.objects.create(user=ada).key}"}
    item = {"item": "tea"}
    files = {"file": ("a.txt", b"a file")}
    attachment = {"Content-Type": "application/octet-stream", "Content-Disposition": "attachment; filename=a.bin"}
    large = b"x" * (MAX_BODY_IN_MEMORY + 1)
    requests = {
        **{how: (f"form/{how}", session, {"data": item}) for how in ("redirect", "template", "stream", "deny", "fail")},
        "upload": ("form/upload", session, {"files": files}),
        "forged form": ("form/forged", {"Cookie": cookies}, {"data": item}),
        "async": ("async", session, {"data": item}),
        "session": ("api", session, {"json": item}),
        "forged session": ("api", {"Cookie": cookies}, {"json": item}),
        "token": ("api", token, {"json": item}),
        "token and upload": ("api", token, {"files": files}),
        "token and large upload": ("api", {**token, **attachment}, {"content": large}),
        "wrong token": ("api", {"Authorization": "Token wrong"}, {"json": item}),
        "anonymous": ("api", {}, {"json": item}),
        "invalid": ("api", token, {"json": {}}),
        "throttled": ("api?throttled", token, {"json": item}),
    }
    if HAS_INTEGRATIONS:
        for scope in "read", "write":
            AccessToken.objects.create(user=ada, token=scope, scope=scope, expires=timezone.now() + timedelta(1))
            bearer = {"Authorization": f"Bearer {scope}"}
            requests[f"{scope} scope"] = ("api", bearer, {"data": item})
            requests[f"{scope} scope and large upload"] = ("api", {**bearer, **attachment}, {"content": large})
    return requests


def send_over_wsgi(application, **request):
    with httpx.Client(transport=httpx.WSGITransport(application)) as client:
        return client.post(**request)


def send_over_asgi(application, **request):
    async def send():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(application)) as client:
            return await client.post(**request)

    return asyncio.run(send())


def describe(response):
    """Cookies are described by their names and messages, because their values include a timestamp."""
    request = HttpRequest()
    request.COOKIES = dict(response.cookies)
    return {
        "status": response.status_code,
        "headers": sorted(pair for pair in response.headers.multi_items() if pair[0] != "set-cookie"),
        "cookies": sorted(cookie.partition("=")[0] for cookie in response.headers.get_list("set-cookie")),
        "messages": [str(message) for message in CookieStorage(request)],
        "body": response.text,
    }


def observe(send, application, route, headers, arguments, key):
    Group.objects.all().delete()
    hooks.clear()
    headers = {**headers, "Idempotency-Key": key, "Lock": key}
    request = {"url": f"http://localhost/{route}", "headers": headers, **arguments}
    observation = {**describe(send(application, **request)), "hooks": list(hooks)}
    observation["rows"] = list(Group.objects.values_list("name", flat=True))
    return observation


def skip_fsync(connection, **_):
    connection.connection.execute("PRAGMA synchronous = OFF")


def main():
    connection_created.connect(skip_fsync)
    call_command("migrate", run_syncdb=True, verbosity=0)
    requests = create_requests()
    observe_signals()
    observations = {}
    with ExitStack() as stack:
        if HAS_INTEGRATIONS:
            import telemetry
            from opentelemetry.instrumentation.django import DjangoInstrumentor

            reports = stack.enter_context(telemetry.sentry())
            traces = telemetry.Traces()
            DjangoInstrumentor().instrument(tracer_provider=traces.provider)
        servers = {"wsgi": (send_over_wsgi, get_wsgi_application()), "asgi": (send_over_asgi, get_asgi_application())}
        for protocol, (is_atomic, style), name in product(servers, VARIANTS, requests):
            if name == "async" and is_atomic:  # Django doesn't support this combination.
                continue
            connection.settings_dict["ATOMIC_REQUESTS"] = is_atomic
            route, headers, arguments = requests[name]
            observation = observe(*servers[protocol], f"{style}/{route}", headers, arguments, str(uuid.uuid4()))
            observations[f"{protocol}, {'atomic' if is_atomic else 'autocommit'}, {style}, {name}"] = observation
        if HAS_INTEGRATIONS:
            # A query outside a request is a root span too.
            spans = [(name, status) for name, status in reports.requests() if name.startswith("/")]
            observations["sentry"] = {"errors": reports.errors(), "requests": spans}
            observations["opentelemetry"] = {"spans": traces.spans()}
        # A retry shows that onceflight was active, and that it replays beside the integrations.
        route, headers, arguments = requests["token"]
        retries = []
        for protocol, style in product(servers, DECORATORS):
            request = *servers[protocol], f"{style}/{route}", headers, arguments, str(uuid.uuid4())
            observe(*request)
            retry = observe(*request)
            retries.append((retry["status"], len(retry["rows"])))
    json.dump({"observations": observations, "retries": retries}, sys.stdout)


if __name__ == "__main__":
    main()
