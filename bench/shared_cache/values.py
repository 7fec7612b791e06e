"""Measures what Python's large results cost in a store: bytes on Redis, and lists of records on SQLite."""

from __future__ import annotations

import dataclasses
import gc
import itertools
import os
import tempfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import diskcache
import pydantic
import redis

import onceflight
from bench.shared_cache.prices import TTL, new_scope, redis_url
from bench.suite.rounds import Recorder

BYTES = 1_000_000
RECORDS = 1000
CALLS_PER_TURN = 5
TURNS_PER_ROUND = 5

Run = Callable[[int, Callable[[], Any]], object]


@dataclasses.dataclass
class User:
    id: int
    name: str
    email: str
    score: float
    tags: list[str]


class UserModel(pydantic.BaseModel):
    id: int
    name: str
    email: str
    score: float
    tags: list[str]


def measure(recorder: Recorder) -> None:
    gc.freeze()  # Otherwise a full collection would also scan the modules of the other benchmarks.
    compare_bytes(recorder)
    compare_records(recorder, "dataclasses", User)
    compare_records(recorder, "models", UserModel)


def microseconds(call: Callable[[], object]) -> list[float]:
    """Returns the CPU time of this process per call, and the elapsed time."""
    cpu_start = time.process_time()
    start = time.perf_counter()
    for _ in range(CALLS_PER_TURN):
        call()
    times = [time.process_time() - cpu_start, time.perf_counter() - start]
    return [seconds * 1e6 / CALLS_PER_TURN for seconds in times]


def compare_bytes(recorder: Recorder) -> None:
    value = os.urandom(BYTES)
    key = new_scope()
    with onceflight.Table(redis_url(), completed_ttl=TTL) as table, redis.Redis.from_url(redis_url()) as client:
        client.set(key, value, ex=TTL)
        hits: dict[str, Callable[[], object]] = {
            "onceflight": lambda: table.run(key, lambda: value),
            "GET": lambda: client.get(key),
        }
        assert all(hit() == value for hit in hits.values())
        contestants = {name: partial(microseconds, hit) for name, hit in hits.items()}
        recorder.compare({"bytes-hit-cpu": "us", "bytes-hit-elapsed": "us"}, contestants, repeats=TURNS_PER_ROUND)


def compare_records(recorder: Recorder, name: str, kind: type[User | UserModel]) -> None:
    records = [
        kind(id=number, name=f"user {number}", email=f"{number}@example.com", score=number / 8, tags=["new", "editor"])
        for number in range(RECORDS)
    ]
    new_keys = itertools.count(1)

    def hit_and_miss(run: Run) -> list[float]:
        hit, _ = microseconds(lambda: run(0, lambda: records))
        miss, _ = microseconds(lambda: run(next(new_keys), lambda: records))
        return [hit, miss]

    # The files are in memory, so that no figure depends on the disk.
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as folder,
        onceflight.Table(f"sqlite:{folder}/onceflight.db", completed_ttl=TTL) as table,
        diskcache.Cache(folder) as cache,
    ):
        runs: dict[str, Run] = {
            "onceflight": table.run,
            "diskcache": lambda key, work: cache.get(key) or cache.set(key, work(), TTL),
        }
        for run in runs.values():
            run(0, lambda: records)
            assert run(0, list) == records
        contestants = {contestant: partial(hit_and_miss, run) for contestant, run in runs.items()}
        recorder.compare({f"{name}-hit": "us", f"{name}-miss": "us"}, contestants, n=RECORDS, repeats=TURNS_PER_ROUND)
