"""The contestants. Each call runs the work for a new key, and reports whether it succeeded.

A control is the code that a service has without a library: one statement claims the key, and another saves the result.
Like onceflight, it returns its connection to the pool during the work.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from importlib import import_module
from typing import Any, NamedTuple

from sqlalchemy import URL, TextClause, create_engine, make_url, text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import create_async_engine

from onceflight import OnceflightError, Table

TIMEOUT = 5
"""The timeout of every contestant, in seconds. It is the default `store_timeout`, which the proxy cannot change."""
LEASE = 30
TTL = 60
"""No key is used twice, and a longer TTL would keep gigabytes of large results in Redis."""
SCHEMA = text("CREATE TABLE IF NOT EXISTS overload_control (key text PRIMARY KEY, result text)")
CLAIM = text("INSERT INTO overload_control VALUES (:key) ON CONFLICT DO NOTHING")
SAVE = text("UPDATE overload_control SET result = :result WHERE key = :key")
REQUEST = "POST / HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: {}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"

# Only the benchmarks' own environment has this package, so the type checker cannot import it.
redis = import_module("redis")
async_redis = import_module("redis.asyncio")

Call = Callable[[str], Awaitable[bool]]


class Store(NamedTuple):
    url: str
    connections: int | None
    """The size of the pool. Only a table accepts None, and then has its default size."""

    @property
    def table_url(self) -> str:
        return self.url if self.connections is None else f"{self.url}?max_connections={self.connections}"

    @property
    def engine_url(self) -> URL:
        return make_url(self.url).set(drivername="postgresql+psycopg")

    @property
    def engine_options(self) -> dict[str, Any]:
        pool = {"pool_size": self.connections, "max_overflow": 0, "pool_timeout": TIMEOUT}
        return pool | {"isolation_level": "AUTOCOMMIT"}

    @property
    def redis_options(self) -> dict[str, Any]:
        return {"max_connections": self.connections, "timeout": TIMEOUT, "socket_timeout": TIMEOUT}


class Work(NamedTuple):
    seconds: float
    result: str

    def run(self) -> str:
        time.sleep(self.seconds)
        return self.result

    async def run_async(self) -> str:
        await asyncio.sleep(self.seconds)
        return self.result


def on_threads(call: Callable[[str], bool]) -> Call:
    """Gives each concurrent call a thread, so that no call queues before it reaches the contestant."""
    threads = ThreadPoolExecutor(max_workers=sys.maxsize)
    return lambda key: asyncio.wrap_future(threads.submit(call, key))


def table_on_threads(store: Store, work: Work) -> Call:
    table = Table(store.table_url, completed_ttl=TTL)

    def call(key: str) -> bool:
        try:
            return table.run(key, work.run, timeout=TIMEOUT) == work.result
        except OnceflightError:
            return False

    return on_threads(call)


def table_on_asyncio(store: Store, work: Work) -> Call:
    table = Table(store.table_url, completed_ttl=TTL)

    async def call(key: str) -> bool:
        try:
            return await table.aio.run(key, work.run_async, timeout=TIMEOUT) == work.result
        except OnceflightError:
            return False

    return call


def proxy_client(port: int) -> Call:
    async def call(key: str) -> bool:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(REQUEST.format(key).encode())
            return (await reader.read()).startswith(b"HTTP/1.1 200")

    return call


def postgres_on_threads(store: Store, work: Work) -> Call:
    engine = create_engine(store.engine_url, **store.engine_options)

    def write(statement: TextClause, **values: str) -> bool:
        with engine.connect() as connection:
            return connection.execute(statement, values).rowcount == 1

    def call(key: str) -> bool:
        try:
            return write(CLAIM, key=key) and write(SAVE, key=key, result=work.run())
        except SQLAlchemyError:
            return False

    return on_threads(call)


def postgres_on_asyncio(store: Store, work: Work) -> Call:
    engine = create_async_engine(store.engine_url, **store.engine_options)

    async def write(statement: TextClause, **values: str) -> bool:
        async with engine.connect() as connection:
            return (await connection.execute(statement, values)).rowcount == 1

    async def call(key: str) -> bool:
        try:
            return await write(CLAIM, key=key) and await write(SAVE, key=key, result=await work.run_async())
        except SQLAlchemyError:
            return False

    return call


def redis_on_threads(store: Store, work: Work) -> Call:
    client = redis.Redis(connection_pool=redis.BlockingConnectionPool.from_url(store.url, **store.redis_options))

    def call(key: str) -> bool:
        try:
            return bool(client.set(key, "", nx=True, ex=LEASE) and client.set(key, work.run(), ex=TTL))
        except redis.RedisError:
            return False

    return on_threads(call)


def redis_on_asyncio(store: Store, work: Work) -> Call:
    pool = async_redis.BlockingConnectionPool.from_url(store.url, **store.redis_options)
    client = async_redis.Redis(connection_pool=pool)

    async def call(key: str) -> bool:
        try:
            return bool(
                await client.set(key, "", nx=True, ex=LEASE) and await client.set(key, await work.run_async(), ex=TTL)
            )
        except redis.RedisError:
            return False

    return call


# Maps the kind of store and the contestant's name to the function that opens it.
IN_PYTHON: dict[tuple[str, str], Callable[[Store, Work], Call]] = {
    ("postgres", "onceflight threads"): table_on_threads,
    ("postgres", "onceflight asyncio"): table_on_asyncio,
    ("postgres", "control threads"): postgres_on_threads,
    ("postgres", "control asyncio"): postgres_on_asyncio,
    ("redis", "onceflight threads"): table_on_threads,
    ("redis", "onceflight asyncio"): table_on_asyncio,
    ("redis", "control threads"): redis_on_threads,
    ("redis", "control asyncio"): redis_on_asyncio,
}
