"""Prints the new keys a second of asyncio's tasks: python -m bench.throughput.tasks CONTESTANT URL TASKS SECONDS."""

from __future__ import annotations

import asyncio
import sys

from bench.overload import callers, load
from bench.overload.callers import Call, Store, Work

# The Rust contestants have the same work, and the same number of connections to Postgres.
WORK = Work(seconds=0, result="x" * 200)
POSTGRES_CONNECTIONS = 16


def open_contestant(name: str, url: str, tasks: int) -> Call:
    if name == "onceflight":
        return callers.table_on_asyncio(Store(url, connections=None), WORK)
    if url.startswith("postgres:"):
        return callers.postgres_on_asyncio(Store(url, POSTGRES_CONNECTIONS), WORK)
    # redis-py cannot share a connection between tasks, so a smaller pool would limit its rate.
    return callers.redis_on_asyncio(Store(url, connections=tasks), WORK)


async def measure(name: str, url: str, tasks: int, seconds: float) -> float:
    return await load.measure_capacity(open_contestant(name, url, tasks), tasks, seconds)


if __name__ == "__main__":
    contestant, store_url, task_count, duration = sys.argv[1:]
    print(asyncio.run(measure(contestant, store_url, int(task_count), float(duration))))
