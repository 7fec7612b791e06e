"""Uses the public API as a typed program does. check_types.sh passes it to mypy and pyright; nothing runs it.

A line with ``type: ignore`` is a mistake that both must report: they also report an unnecessary ignore.
"""

# pyright: strict, reportUnnecessaryTypeIgnoreComment=true

from __future__ import annotations

import functools
import pickle
from collections.abc import AsyncIterator, Iterator
from datetime import timedelta
from typing import Any, Callable, TypeVar

import httpx
import httpx2
from flask import Flask
from sqlalchemy.orm import Session
from starlette.applications import Starlette
from typing_extensions import assert_type

import onceflight
from onceflight import BYPASS, Lead, Record, Response, Sessions, Stats, Table, asgi, dedupe, typed_json, wsgi
from onceflight import fastapi as once_fastapi
from onceflight import flask as once_flask
from onceflight import httpx as once_httpx
from onceflight import httpx2 as once_httpx2
from onceflight import requests as once_requests
from onceflight import sqlalchemy as once_sqlalchemy
from onceflight import starlette as once_starlette

T = TypeVar("T")

MINUTE = timedelta(minutes=1)
table = Table(completed_ttl=MINUTE, lease=30, stale_for=MINUTE, serializer=typed_json.exact)
pickled = Table("sqlite:once.db", serializer=pickle, at_most_once=True, scope="shop")


@dedupe(table, ttl=MINUTE, timeout=1.5, version=2, copy=True, valid=bool)
def report(month: str, pages: int = 1) -> int:
    return pages


@dedupe(table, key=str, fingerprint=str, scope="fetch")
async def fetch(url: str) -> bytes:
    return b""


@dedupe(table, background=False)
def lines(path: str) -> Iterator[str]:
    yield path


@dedupe(table)
async def words(prompt: str) -> AsyncIterator[str]:
    yield prompt


@dedupe(table)
def first(items: list[T]) -> T:
    return items[0]


@dedupe(table)
def anything(name: str) -> Any:
    return name


@functools.partial(dedupe, table, timeout=10)()
def with_shared_options(day: int) -> str:
    return ""


class Stock:
    @dedupe(table)
    def level(self, depot: str = "main") -> int:
        return 1

    @dedupe(table)
    async def order(self, count: int) -> str:
        return ""

    @classmethod
    @dedupe(table)
    def kinds(cls, prefix: str) -> list[str]:
        return []

    @staticmethod
    @dedupe(table)
    def rate(currency: str) -> float:
        return 1.0

    @property
    @dedupe(table)
    def total(self) -> int:
        return self.level()


def functions() -> None:
    assert_type(report("May", pages=2), int)
    assert_type(report.renew("May"), int)
    assert_type(report.forget(month="May"), None)
    assert_type(report.__wrapped__("May"), int)
    assert_type(report.__name__, str)
    assert_type(lines.renew("a"), Iterator[str])
    assert_type(first([1]), int)
    assert_type(with_shared_options(1), str)
    anything.forget(anything.renew("a"))
    callback: Callable[[str], int] = report
    callback("May")
    report(5)  # type: ignore
    report.forget(5)  # type: ignore


def methods(stock: Stock) -> None:
    assert_type(stock.level("north"), int)
    assert_type(Stock.level(stock), int)
    assert_type(stock.level.renew(stock, "north"), int)
    Stock.level.forget(stock, depot="north")
    assert_type(Stock.kinds("a"), list[str])
    assert_type(stock.kinds("a"), list[str])
    assert_type(Stock.rate("EUR"), float)
    assert_type(stock.rate("EUR"), float)
    assert_type(stock.total, int)
    stock.level.forget("north")  # type: ignore


def log_in() -> dict[str, int]:
    return {"expires_in": 60}


async def log_in_async() -> dict[str, int]:
    return log_in()


def lifetime(token: dict[str, int]) -> timedelta:
    return timedelta(seconds=token["expires_in"])


async def ttl_functions() -> None:
    assert_type(dedupe(table, ttl=lambda token: token["expires_in"])(log_in)(), dict[str, int])
    assert_type(await dedupe(table, ttl=lifetime)(log_in_async)(), dict[str, int])
    assert_type(table.run("token", log_in, ttl=lambda token: token["expires_in"] - 0.5), dict[str, int])
    assert_type(table.run("token", lambda: log_in(), ttl=lambda token: token["expires_in"]), dict[str, int])
    assert_type(table.run("token", log_in, ttl=lifetime), dict[str, int])
    assert_type(await table.aio.run("token", log_in_async, ttl=lambda token: token["expires_in"]), dict[str, int])
    table.run("token", log_in, ttl=repr)  # type: ignore
    dedupe(table, ttl=repr)  # type: ignore


def by_id(ids: list[int]) -> dict[int, str]:
    return {}


def in_order(ids: list[int]) -> list[str]:
    return []


async def by_id_async(ids: list[int]) -> dict[int, str]:
    return {}


@table.one_at_a_time("account")
async def transfer(cents: int) -> bool:
    return True


def threads() -> None:
    assert_type(table.run(("user", 7), lambda: len(""), ttl=MINUTE, timeout=MINUTE, renew_before=5), int)
    assert_type(table.run_many([1], by_id, ttl=MINUTE), list[str])
    assert_type(table.run_many([1], in_order), list[str])
    with table.one_at_a_time("account", timeout=MINUTE) as lock:
        lock.renew(MINUTE)
        assert_type(lock.details().fence, int)
    begun = table.begin("order", lease=MINUTE)
    if isinstance(begun, Lead):
        with begun as lead:
            lead.checkpoint(b"half")
            lead.complete_for(MINUTE, b"paid", status=200)
    elif isinstance(begun, Response):
        assert_type(begun.data, bytes)
    else:
        assert begun is BYPASS
    table.forget("order")
    table.insert(("user", 7), None)
    name: str = table.get("name", "")
    print(name)
    table.clear()
    assert_type(table.stats(), Stats)
    table.close()


async def tasks(stock: Stock) -> None:
    assert_type(await fetch("/"), bytes)
    assert_type(await fetch.renew("/"), bytes)
    assert_type(await fetch.forget("/"), None)
    assert_type(await stock.order(1), str)
    await stock.order.forget(stock, 1)
    await words.forget("tea")
    assert_type([word async for word in words("tea")], list[str])
    assert_type([word async for word in await words.renew("tea")], list[str])
    assert_type(await table.aio.run("page", lambda: fetch("/"), ttl=MINUTE), bytes)
    assert_type(await table.aio.run_many([1], by_id_async), list[str])
    assert_type(await transfer(1), bool)
    async with table.aio.one_at_a_time("account") as lock:
        await table.aio.settle(lock.renew)
    if isinstance(begun := await table.aio.begin("order"), Lead):
        await table.aio.settle(begun.complete, b"paid")
    await table.aio.forget("order")


def operations() -> None:
    assert_type(pickled.look_up("order"), "Record | None")
    assert_type(pickled.undecided() + pickled.records() + pickled.list_scope("shop"), list[Record])
    assert_type(pickled.evict("order"), bool)
    assert_type(pickled.evict_scope("shop"), int)
    assert_type(onceflight.fingerprint("order", 7), bytes)
    assert_type(onceflight.sql("postgres:", "create"), str)


def sessions() -> None:
    state = Sessions(timeout_ms=60_000)
    incarnation = state.register("client", b"nonce", now_ms=0)
    state.record("client", incarnation, 1, b"done")
    assert_type(Sessions.restore(state.snapshot()).expire(now_ms=1), int)


def http_clients() -> None:
    with once_httpx.Client() as client, once_requests.Session() as session:
        assert_type(client.get("http://localhost/").status_code, int)
        assert_type(session.get("http://localhost/").text, str)


async def httpx_libraries(request: httpx.Request, request2: httpx2.Request) -> None:
    assert_type(once_httpx.Client().send(request), httpx.Response)
    assert_type(await once_httpx2.AsyncClient().send(request2), httpx2.Response)
    with once_httpx.Transport(transport=httpx.HTTPTransport()) as transport:
        assert_type(transport, once_httpx.Transport)
        assert_type(transport.handle_request(request), httpx.Response)
    async with once_httpx2.AsyncTransport(transport=httpx2.AsyncHTTPTransport()) as transport2:
        assert_type(transport2, once_httpx2.AsyncTransport)
        assert_type(await transport2.handle_async_request(request2), httpx2.Response)
    once_httpx2.Transport(transport=httpx.HTTPTransport())  # type: ignore[arg-type]
    httpx2.Client(transport=transport)  # type: ignore[arg-type]


def http_servers(site: Flask, service: Starlette, database: Session) -> None:
    wsgi.Idempotency(site.wsgi_app, "sqlite:once.db", at_most_once=True)
    asgi.Idempotency(service, "sqlite:once.db", at_most_once=True)
    once_flask.Idempotency(site, "sqlite:///once.db")
    service.add_middleware(once_starlette.IdempotencyMiddleware)
    once_sqlalchemy.create_tables(database)

    @once_flask.once(key="order {order}")
    def pay(order: int) -> str:
        return "paid"

    @once_fastapi.once
    def refund(order: int) -> str:
        return "refunded"

    assert_type(pay(7) + refund(7), str)


def errors() -> None:
    try:
        pickled.run("order", list[int])
    except onceflight.CalleeFailed as error:
        assert_type(error.kind, str)
    except onceflight.OnceflightError as error:
        assert_type(error.code, int)
