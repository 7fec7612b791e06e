"""A function of prices, cached in Redis by each contestant. Each one keeps local copies and caches failures."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import cashews

import onceflight

TTL = 3600
ERROR_TTL = 5  # docs/benchmarks.md states this parameter.
LOCAL_BYTES = 16 << 20

Fetch = Callable[[int], Awaitable[Any]]


class Prices(NamedTuple):
    get: Fetch
    forget: Callable[[int], Awaitable[object]]


def redis_url() -> str:
    return os.environ["ONCEFLIGHT_TEST_REDIS"]


def new_scope() -> str:
    return os.urandom(8).hex()


def open_table(scope: str) -> onceflight.Table:
    return onceflight.Table(redis_url(), scope=scope, completed_ttl=TTL, local_bytes=LOCAL_BYTES)


def with_onceflight(scope: str, fetch: Fetch) -> Prices:
    async def price(sku: int) -> Any:
        return await fetch(sku)

    cached = onceflight.dedupe(open_table(scope), scope="price", error_ttl={ConnectionError: ERROR_TTL})(price)
    return Prices(cached, cached.forget)


def with_cashews(scope: str, fetch: Fetch, lock: bool = False) -> Prices:
    """With `lock`, cashews coalesces the calls of different processes, but every hit takes the lock in Redis, too."""

    async def price(sku: int) -> Any:
        return await fetch(sku)

    def ttl(sku: int, result: object = None) -> int:
        return ERROR_TTL if isinstance(result, ConnectionError) else TTL

    cache = cashews.Cache()
    cache.setup(redis_url(), client_side=True)
    condition = cashews.with_exceptions(ConnectionError)
    cached = cache(ttl=ttl, key=f"{scope}:{{sku}}", condition=condition, lock=lock)(price)
    return Prices(cached, lambda sku: cache.delete(f"{scope}:{sku}"))


Contestant = Callable[[str, Fetch], Prices]
