"""The same payment view in three frameworks. It reads the order, waits for the bank, and saves the receipt.

The server calls one of the three factories, and `Settings` arrives as JSON in the variable `SHOP`.
"""

import json
import os
import time
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Annotated, Any, NamedTuple

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.orm import Session

BANK_SECONDS = 0.2
POOL_SIZE = 8
SCHEMA = "CREATE TABLE receipts (id bigint PRIMARY KEY)"
FIND_RECEIPT = "SELECT id FROM receipts WHERE id = :order"
SAVE_RECEIPT = "INSERT INTO receipts VALUES (:order)"

urlpatterns: list[Any] = []


class Settings(NamedTuple):
    url: str
    connections: int | None
    """The option `onceflight_connections`, or None for the shop without `@once`."""

    @property
    def has_once(self) -> bool:
        return self.connections is not None

    @property
    def engine_options(self) -> dict[str, Any]:
        options = {"onceflight_connections": self.connections} if self.has_once else {}
        return {"pool_size": POOL_SIZE, "execution_options": options}


@cache
def _settings() -> Settings:
    return Settings(**json.loads(os.environ["SHOP"]))


def _protection(once: Callable[..., Any]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return once(lock="order {order}", repeatable=True) if _settings().has_once else lambda view: view


def _charge(provider_key: Callable[[], str]) -> None:
    if _settings().has_once:
        provider_key()
    time.sleep(BANK_SECONDS)


def _pay(session: Session, order: int, provider_key: Callable[[], str]) -> str:
    if session.scalar(text(FIND_RECEIPT), {"order": order}) is None:
        _charge(provider_key)
        session.execute(text(SAVE_RECEIPT), {"order": order})
        session.commit()
    return "paid"


def flask() -> Any:
    from flask import Flask
    from flask_sqlalchemy import SQLAlchemy

    from onceflight.flask import Idempotency, once, provider_key

    settings = _settings()
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = settings.url
    db = SQLAlchemy(app, engine_options=settings.engine_options)
    if settings.has_once:
        Idempotency(app, user=lambda: "ada")

    @app.post("/<int:order>")
    @_protection(once)
    def pay(order: int) -> str:
        return _pay(db.session(), order, provider_key)

    return app


def fastapi() -> Any:
    from fastapi import Depends, FastAPI, Request

    from onceflight.fastapi import IdempotencyMiddleware, once, provider_key

    settings = _settings()
    app = FastAPI()
    engine = create_engine(settings.url, **settings.engine_options)
    if settings.has_once:
        app.add_middleware(IdempotencyMiddleware)

    def open_session() -> Iterator[Session]:
        with Session(engine) as session:
            yield session

    @app.post("/{order}")
    @_protection(once)
    def pay(order: int, request: Request, session: Annotated[Session, Depends(open_session)]) -> str:
        return _pay(session, order, partial(provider_key, request))

    return app


def django() -> Any:
    from django.conf import settings as django_settings
    from django.core.management import call_command
    from django.core.wsgi import get_wsgi_application
    from django.db import connection, transaction
    from django.http import HttpResponse
    from django.urls import path

    settings = _settings()
    url = make_url(settings.url)
    database = {
        "ENGINE": f"django.db.backends.{url.get_backend_name()}",
        "NAME": url.database,
        "USER": url.username,
        "HOST": url.host,
        "PORT": url.port,
        "CONN_MAX_AGE": None,
    }
    django_settings.configure(
        ALLOWED_HOSTS=["127.0.0.1"],
        SECRET_KEY="of a benchmark",
        ROOT_URLCONF=__name__,
        DATABASES={"default": database},
        INSTALLED_APPS=["onceflight.django"] if settings.has_once else [],
        MIDDLEWARE=["onceflight.django.IdempotencyMiddleware"] if settings.has_once else [],
    )
    application = get_wsgi_application()
    if settings.has_once:
        call_command("migrate", verbosity=0)
    from onceflight.django import once, provider_key

    @_protection(once)
    def pay(request: Any, order: int) -> Any:
        with transaction.atomic(savepoint=False), connection.cursor() as cursor:
            cursor.execute(FIND_RECEIPT.replace(":order", "%s"), [order])
            if cursor.fetchone() is None:
                _charge(partial(provider_key, request))
                cursor.execute(SAVE_RECEIPT.replace(":order", "%s"), [order])
        return HttpResponse("paid")

    urlpatterns.append(path("<int:order>", pay))
    return application
