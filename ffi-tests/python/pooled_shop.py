"""A shop with one payment view on a database server, for the tests of the connections that `@once` uses."""

import asyncio
import os
import threading
import time
import uuid
from contextlib import ExitStack

import fastapi
import flask
import pytest
from fastapi.testclient import TestClient
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

import onceflight.fastapi
import onceflight.flask

from capi import PATIENCE

LOCK = {"lock": "order {order}"}
REPEATABLE_LOCK = {**LOCK, "repeatable": True}
BANK_SECONDS = 0.05
SAVE_RECEIPT = text("INSERT INTO receipts VALUES (:order)")

needs_servers = pytest.mark.skipif("ONCEFLIGHT_TEST_SERVERS" not in os.environ, reason="no servers")


class Database(ExitStack):
    """A new database with a table of receipts. `driver` is the scheme of a SQLAlchemy URL."""

    def __init__(self, driver):
        super().__init__()
        self.is_mysql = driver.startswith("mysql")
        server = make_url(os.environ["ONCEFLIGHT_TEST_MYSQL" if self.is_mysql else "ONCEFLIGHT_TEST_POSTGRES"])
        server = server.set(drivername="mysql+mysqldb" if self.is_mysql else "postgresql+psycopg")
        name = f"shop_{uuid.uuid4().hex}"
        self.url = server.set(drivername=driver, database=name)
        root = self._connect(server)
        root.exec_driver_sql(f"CREATE DATABASE {name}")
        self.callback(root.exec_driver_sql, f"DROP DATABASE {name}{'' if self.is_mysql else ' WITH (FORCE)'}")
        self.admin = self._connect(server.set(database=name))
        self.admin.exec_driver_sql("CREATE TABLE receipts (id int)")

    def _connect(self, url):
        engine = create_engine(url, isolation_level="AUTOCOMMIT")
        self.callback(engine.dispose)
        return self.enter_context(engine.connect())

    def receipts(self):
        return sorted(self.admin.scalars(text("SELECT id FROM receipts")))


class Shop(ExitStack):
    """One worker. Its view charges, and then saves the receipt. The bank responds at once, except to `slow_order`."""

    slow_order = None

    def __init__(self):
        super().__init__()
        self.charges = []
        self.at_bank = threading.Event()
        self.bank_responds = threading.Event()

    def charge(self, order):
        self.charges.append(order)
        if order == self.slow_order:
            self.at_bank.set()
            assert self.bank_responds.wait(2 * PATIENCE)

    def pay(self, order, key=None):
        """Returns the status, or the name of a problem."""
        response = self.client().post(f"/{order}", headers={"Idempotency-Key": key or str(uuid.uuid4())})
        return response.headers.get("Onceflight-Problem", response.status_code)


class FlaskShop(Shop):
    def __init__(self, url, policy, **engine_options):
        super().__init__()
        self.engine = create_engine(url, **engine_options)
        self.callback(self.engine.dispose)
        self.session = session = scoped_session(sessionmaker(self.engine))
        self.app = app = flask.Flask(__name__)
        self.client = app.test_client
        app.teardown_appcontext(lambda _: session.remove())
        onceflight.flask.Idempotency(app, session, user=lambda: "ada", wait=0)

        @app.post("/<int:order>")
        @onceflight.flask.once(**policy)
        def pay(order):
            self.charge(order)
            session.execute(SAVE_RECEIPT, {"order": order})
            session.commit()
            return "paid"


class AsyncShop(Shop):
    def __init__(self, url, policy, **engine_options):
        super().__init__()
        self._engine = engine = create_async_engine(url, **engine_options)
        self.engine = engine.sync_engine
        self.app = app = fastapi.FastAPI()
        app.add_middleware(onceflight.fastapi.IdempotencyMiddleware, wait=0)

        async def open_session():
            async with AsyncSession(engine) as session:
                yield session

        dependency = fastapi.Depends(open_session)

        @app.post("/{order}")
        @onceflight.fastapi.once(**policy)
        async def pay(order: int, session: AsyncSession = dependency):
            await asyncio.to_thread(self.charge, order)
            await session.execute(SAVE_RECEIPT, {"order": order})
            await session.commit()
            return "paid"

    def __enter__(self):
        self._client = self.enter_context(TestClient(self.app))
        self.callback(self._client.portal.call, self._engine.dispose)
        return self

    def client(self):
        return self._client


def connections(count):
    """Returns the engine's options for this many dedicated connections."""
    return {"execution_options": {"onceflight_connections": count}}


def shop_for(url, policy, **engine_options):
    return (AsyncShop if url.get_dialect().is_async else FlaskShop)(url, policy, **engine_options)


def crashing_app():
    """Returns the application for a real server. Its bank has no idempotency keys, and writes its charges to a file."""
    url = make_url(os.environ["SHOP_DATABASE"])
    # Older versions of PgBouncer support no prepared statements.
    arguments = {"prepare_threshold": None} if url.get_driver_name().startswith("psycopg") else {}
    shop = shop_for(url, {**LOCK, "atomic": True}, connect_args=arguments, **connections(4))

    def charge(order):
        with open(os.environ["SHOP_CHARGES"], "a") as charges:
            print(f"order {order} 2500 4242", file=charges)
        time.sleep(BANK_SECONDS)

    shop.charge = charge
    return shop.app
