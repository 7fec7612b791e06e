"""The same payment views in Flask and Django, for test_waiting_page.py.

The bank adds a line to the file ``ORDER.calls``, and responds once the file ``ORDER.responds`` exists. The card chooses
the result. The cookie ``login`` stands for a login that onceflight doesn't know.
"""

import os
import time
from functools import wraps
from pathlib import Path

from sqlalchemy import make_url

from onceflight import NothingHappened

FOLDER = Path(os.environ["SHOP_FOLDER"])
DATABASE = make_url(os.environ["SHOP_DATABASE"])
KEEP_FOR = float(os.environ.get("SHOP_KEEP_FOR", 86400))
RESPONSES = {
    "good": ("Your receipt", 200, {}),
    "declined": ("The view's own page", 402, {}),
    "key-in-use": ("Please reload", 409, {}),
    "not-stored": ("Your receipt", 200, {"Onceflight-Keep": "no"}),
    "unknown": ("Please contact us", 402, {"Onceflight-Keep": "unknown"}),
    "forwarded": ("", 307, {"Location": "/receipt"}),
    "error-message": ("", 302, {"Location": "/form"}),
}
TRANSLATIONS = {"in-progress": "Bitte warten", "no-response": "Ergebnis unbekannt"}

urlpatterns = []


def policies(form):
    """Returns the options of each view. `form` finds the form's fields, given the view's arguments."""
    return {
        "plain": {},
        "repeatable": {"repeatable": True},
        "only-database": {"only_database": True},
        "lock": {"lock": "order {order}", "repeatable": True},
        "blocking-lock": {"lock": "order {order}"},
        "field-lock": {"lock": lambda **names: form(names)["order"], "repeatable": True},
        "key": {"key": "order {order}", "repeatable": True},
        "field-key": {"key": lambda **names: form(names)["order"]},
        "default-key": {"key": lambda **names: form(names).get("order", "default")},
    }


def translated_page(problem):
    return TRANSLATIONS[problem.name] + problem.payment + problem.title + problem.form


def charge(path, card, provider_key):
    _, view, order = path.split("/")
    if view == "lock":
        with open(FOLDER / f"{order}.keys", "a") as keys:
            print(provider_key(), file=keys)
    with open(FOLDER / f"{order}.calls", "a") as calls:
        print(card, file=calls)
    while not (FOLDER / f"{order}.responds").exists():
        time.sleep(0.01)
    if card == "times-out":
        raise TimeoutError
    if card == "unreachable":
        raise NothingHappened
    if card == "crashes":
        os._exit(1)
    if card == "needs-login":
        return "", 302, {"Location": f"/login?next={path}"}
    return RESPONSES[card]


def flask_site():
    from flask import Flask, flash, request
    from flask_sqlalchemy import SQLAlchemy

    from onceflight.flask import Idempotency, once, provider_key

    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = DATABASE
    app.secret_key = "of a test"
    SQLAlchemy(app)
    Idempotency(app, wait=0, keep_for=KEEP_FOR, page=translated_page if "SHOP_TRANSLATES" in os.environ else None)

    @app.before_request
    def check_access():
        return ("", 302, {"Location": "/login"}) if "Revoked" in request.headers else None

    def pay(order):
        if request.form["card"] == "error-message":
            flash("Declined", "error")
        return charge(request.path, request.form["card"], provider_key)

    for name, options in policies(lambda names: request.form).items():
        app.add_url_rule(f"/{name}/<order>", name, once(**options, name=name)(pay), methods=["POST"])
    return app


def django_site():
    from django.conf import settings
    from django.contrib import messages
    from django.core.management import call_command
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse, HttpResponseRedirect
    from django.urls import path

    settings.configure(
        ALLOWED_HOSTS=["*"],
        SECRET_KEY="of a test",
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=["onceflight.django"],
        MIDDLEWARE=["django.contrib.messages.middleware.MessageMiddleware", "onceflight.django.IdempotencyMiddleware"],
        MESSAGE_STORAGE="django.contrib.messages.storage.cookie.CookieStorage",
        DATABASES={"default": django_database()},
        ONCEFLIGHT={"WAIT": 0, "KEEP_FOR": KEEP_FOR},
    )
    application = get_wsgi_application()
    call_command("migrate", verbosity=0)
    from onceflight.django import once, provider_key

    def check_access(view):
        @wraps(view)
        def checked(request, order):
            return HttpResponseRedirect("/login") if "Revoked" in request.headers else view(request, order)

        return checked

    def pay(request, order):
        if request.POST["card"] == "error-message":
            messages.error(request, "Declined")
        text, status, headers = charge(request.path, request.POST["card"], lambda: provider_key(request))
        return HttpResponse(text, status=status, headers=headers)

    for name, options in policies(lambda names: names["request"].POST).items():
        urlpatterns.append(path(f"{name}/<order>", check_access(once(**options, name=name)(pay))))
    return application


def django_database():
    backend = DATABASE.get_backend_name()
    return {
        "ENGINE": f"django.db.backends.{'sqlite3' if backend == 'sqlite' else backend}",
        "NAME": DATABASE.database,
        "USER": DATABASE.username or "",
        "PASSWORD": DATABASE.password or "",
        "HOST": DATABASE.host or "",
        "PORT": DATABASE.port or "",
        "OPTIONS": dict(DATABASE.query) if backend == "postgresql" else {},
    }
