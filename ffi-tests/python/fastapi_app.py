"""A FastAPI app with a table of orders, for the fastapi_*cases.py files."""

import tempfile
import unittest
from typing import Annotated

from databases import postgres
from fastapi import Depends, FastAPI, Request
from fastapi.testclient import TestClient
from pydantic import BaseModel
from sqlalchemy import create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from onceflight.fastapi import IdempotencyMiddleware

import support  # noqa: F401 # This puts the package on the path.


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    what: Mapped[str]


class Item(BaseModel):
    what: str = "tea"


class Customer:
    def __init__(self, name):
        self.id = name


async def get_current_user(request: Request):
    return Customer(name) if (name := request.headers.get("x-user")) else None


User = Annotated[Customer, Depends(get_current_user)]


class Case(unittest.TestCase):
    options = {}

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.url = f"sqlite:///{folder.name}/shop.db"
        self.engine = create_engine(self.url)
        self.addCleanup(self.engine.dispose)
        Base.metadata.create_all(self.engine)
        self.charged = []
        self.app = FastAPI()
        self.app.add_middleware(IdempotencyMiddleware, **self.options)
        self.client = TestClient(self.app, raise_server_exceptions=False, follow_redirects=False)
        self.key = "1"

    def use_postgres(self, **options):
        self.engine = create_engine(postgres(type(self)), **options)
        self.addCleanup(self.engine.dispose)
        Base.metadata.create_all(self.engine)
        self.addCleanup(Base.metadata.drop_all, self.engine)  # Dropping all tables also deletes the records.

    def get_session(self):
        with Session(self.engine) as session:
            yield session

    def charge(self, what="tea"):
        self.charged.append(what)
        return Order(what=what)

    def orders(self):
        with Session(self.engine) as session:
            return list(session.scalars(select(Order.what).order_by(Order.id)))

    def post(self, path="/", key="", accept="*/*", **options):
        headers = {"Idempotency-Key": key or self.key, "Accept": accept, "X-User": "ada"}
        return self.client.post(path, headers=headers, **(options or {"json": {}}))

    def twice(self, path="/", **options):
        self.key += "1"
        return [self.post(path, **options) for _ in range(2)]
