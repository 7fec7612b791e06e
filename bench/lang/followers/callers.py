"""Prints the microseconds of CPU time per caller when many callers request each new key.

Usage: callers.py threads|tasks CONTESTANT CALLERS WAITS KEYS. The workloads are those of bench/examples/followers.rs.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from typing import Any

from bench.lang.turns import Turns

# No run has this many keys, so a late caller always finds its result.
CAPACITY = 10_000
TTL = 3600
BLOCKING_WAIT = 0.002


def onceflight() -> Any:
    package = import_module("onceflight")
    return package.dedupe(package.Table(completed_ttl=TTL, max_completed=CAPACITY))


def async_lru() -> Any:
    return import_module("async_lru").alru_cache(CAPACITY, ttl=TTL)


def cachebox() -> Any:
    package = import_module("cachebox")
    return package.cached(package.TTLCache(CAPACITY, TTL))


def cachetools() -> Any:
    package = import_module("cachetools")
    return package.cached(package.TTLCache(CAPACITY, TTL), condition=threading.Condition())


# Each function returns a decorator.
CONTESTANTS: dict[str, Callable[[], Any]] = {
    "onceflight": onceflight,
    "async-lru": async_lru,
    "cachebox": cachebox,
    "cachetools": cachetools,
}


def on_threads(decorate: Any, callers: int, waits: int, keys: int) -> float:
    """Returns the CPU time of all calls, in seconds."""
    calls: list[int] = []
    queries: list[int] = []

    def query(key: int) -> int:
        queries.append(key)
        while len(calls) < (key + 1) * callers:
            time.sleep(BLOCKING_WAIT)
        time.sleep(BLOCKING_WAIT * waits)
        return key

    def request_all() -> None:
        for key in range(keys):
            calls.append(key)
            result = call(key)
            assert result == key

    call = decorate(query)
    call(-1)  # The first call may import modules.
    start = time.process_time()
    with ThreadPoolExecutor(callers) as pool:
        for future in [pool.submit(request_all) for _ in range(callers)]:
            future.result()
    assert queries == list(range(-1, keys)), "the callers of a key should share one query"
    return time.process_time() - start


def on_tasks(decorate: Any, callers: int, waits: int, keys: int) -> float:
    """Returns the CPU time of all calls, in seconds."""
    queries: list[int] = []

    async def query(key: int) -> int:
        queries.append(key)
        for _ in range(waits):
            await asyncio.sleep(0)  # All other callers arrive during the first of these turns of the loop.
        return key

    async def request_all() -> float:
        call = decorate(query)
        await asyncio.gather(call(-1), call(-1))  # The first calls may import modules.
        turns = Turns(range(keys))
        for some_keys in turns:
            for key in some_keys:
                results = await asyncio.gather(*(call(key) for _ in range(callers)))
                assert results == [key] * callers
        assert queries == list(range(-1, keys)), "the callers of a key should share one query"
        return turns.nanoseconds_per_item * keys / 1e9

    return asyncio.run(request_all())


def main(mode: str, name: str, *numbers: str) -> None:
    callers, waits, keys = map(int, numbers)
    measure = {"threads": on_threads, "tasks": on_tasks}[mode]
    seconds = measure(CONTESTANTS[name](), callers, waits, keys)
    print(f"{seconds * 1e6 / (callers * keys):.3f}")


if __name__ == "__main__":
    main(*sys.argv[1:])
