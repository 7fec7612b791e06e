"""Serves a FastAPI endpoint whose concurrent requests share a query: endpoint.py onceflight|tasks PORT."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable

import uvicorn
from fastapi import FastAPI

from onceflight import Table, dedupe

# docs/benchmarks.md states this parameter.
QUERY_TIME = 0.02

Product = dict[str, int]
in_flight: dict[int, asyncio.Task[Product]] = {}


async def query(number: int) -> Product:
    await asyncio.sleep(QUERY_TIME)
    return {"number": number, "price": 350}


async def query_with_dict_of_tasks(number: int) -> Product:
    """Shares a query as a service does without a library. A cancelled caller does not cancel the query."""
    task = in_flight.get(number)
    if task is None:
        task = in_flight[number] = asyncio.create_task(query(number))
        task.add_done_callback(lambda _: in_flight.pop(number))
    return await asyncio.shield(task)


def main(name: str, port: str) -> None:
    contestants: dict[str, Callable[[int], Awaitable[Product]]] = {
        "onceflight": dedupe(Table())(query),
        "tasks": query_with_dict_of_tasks,
    }
    load = contestants[name]
    app = FastAPI()

    @app.get("/products/{number}")
    async def product(number: int) -> Product:
        return await load(number)

    uvicorn.run(app, host="127.0.0.1", port=int(port), loop="uvloop", http="httptools", log_level="warning")


if __name__ == "__main__":
    main(*sys.argv[1:])
