"""Measures hits in the local tier, old answers after an invalidation, and the upstream's calls during an outage."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import onceflight
from bench.shared_cache import prices
from bench.shared_cache.workers import CONTEXT, START_TIMEOUT, WORKERS, running
from bench.suite.rounds import Recorder, program

KEYS = range(100)
# The local tier asks the server every tenth of a second, so a turn has to last at least that long.
TURN_SECONDS = 0.1

INVALIDATIONS = 20
INVALIDATION_INTERVAL = 0.15
READ_INTERVAL = 0.001

OUTAGE_SECONDS = 20
RETRY_INTERVAL = 0.05
FAILURE_SECONDS = 0.2


def measure(recorder: Recorder) -> None:
    # These two fork their workers, so they run before this process has any thread.
    count_old_answers(recorder)
    count_upstream_calls(recorder)
    hit = partial(program, recorder.workspace.built / "hit")
    in_c = {"onceflight": hit("tier", prices.redis_url()), "GET": hit("get", prices.redis_url())}
    recorder.compare({"tier-c-hit": "ns"}, in_c)
    compare_python_hits(recorder)


def price_of(sku: int) -> dict[str, object]:
    return {"sku": sku, "cents": 350, "currency": "EUR"}


async def fetch_price(sku: int) -> dict[str, object]:
    return price_of(sku)


def compare_python_hits(recorder: Recorder) -> None:
    table = prices.open_table(prices.new_scope())
    decorated = onceflight.dedupe(table, scope="price")(price_of)
    peer = prices.with_cashews(prices.new_scope(), fetch_price)

    async def call_each(call: Callable[[int], object]) -> None:
        for sku in KEYS:
            call(sku)

    async def await_each(call: prices.Fetch) -> None:
        for sku in KEYS:
            await call(sku)

    passes = {
        "onceflight dedupe": partial(call_each, decorated),
        "onceflight run": partial(call_each, lambda sku: table.run(sku, lambda: price_of(sku))),
        "onceflight aio": partial(await_each, lambda sku: table.aio.run(sku, lambda: fetch_price(sku))),
        "cashews": partial(await_each, peer.get),
    }
    with table, asyncio.Runner() as runner:

        def turn(one_pass: Callable[[], Awaitable[None]]) -> list[float]:
            return [runner.run(nanoseconds_per_hit(one_pass))]

        for one_pass in 2 * list(passes.values()):  # These turns fill the store and the local copies.
            turn(one_pass)
        contestants = {name: partial(turn, one_pass) for name, one_pass in passes.items()}
        recorder.compare({"tier-python-hit": "ns"}, contestants, repeats=2)


async def nanoseconds_per_hit(one_pass: Callable[[], Awaitable[None]]) -> float:
    start = time.perf_counter()
    hits = 0
    while (elapsed := time.perf_counter() - start) < TURN_SECONDS:
        await one_pass()
        hits += len(KEYS)
    return elapsed * 1e9 / hits


def count_old_answers(recorder: Recorder) -> None:
    invalidations = recorder.scaled(INVALIDATIONS)
    for name, contestant in (("onceflight", prices.with_onceflight), ("cashews", prices.with_cashews)):
        recorder.record_count("tier-old-answers", name, invalidations, "calls", old_answers(contestant, invalidations))


def old_answers(contestant: prices.Contestant, invalidations: int) -> int:
    """Counts the calls that began after an invalidation had returned, and still got an earlier price."""
    scope = prices.new_scope()
    current = CONTEXT.RawValue("q", 0)
    announced = CONTEXT.RawValue("q", 0)
    old = CONTEXT.Value("q", 0)
    ready = CONTEXT.Barrier(WORKERS + 1)
    done = CONTEXT.Event()

    async def fetch(sku: int) -> int:
        return int(current.value)

    async def read() -> None:
        cached = contestant(scope, fetch)
        await cached.get(0)
        ready.wait(START_TIMEOUT)
        while not done.is_set():
            expected = announced.value
            if await cached.get(0) < expected:
                with old.get_lock():
                    old.value += 1
            await asyncio.sleep(READ_INTERVAL)

    async def change() -> None:
        try:
            cached = contestant(scope, fetch)
            await cached.get(0)
            ready.wait(START_TIMEOUT)
            for price in range(1, invalidations + 1):
                current.value = price
                await cached.forget(0)
                announced.value = price
                await asyncio.sleep(INVALIDATION_INTERVAL)
        finally:
            done.set()

    with running([lambda: asyncio.run(change()), *WORKERS * [lambda: asyncio.run(read())]]):
        pass
    return int(old.value)


def count_upstream_calls(recorder: Recorder) -> None:
    """The contestants mostly wait, so they run at the same time."""
    seconds = recorder.scaled(OUTAGE_SECONDS)
    contestants: dict[str, prices.Contestant] = {
        "onceflight": prices.with_onceflight,
        "cashews": partial(prices.with_cashews, lock=True),
    }
    calls = {name: CONTEXT.Value("q", 0) for name in contestants}
    ready = CONTEXT.Barrier(WORKERS * len(contestants))
    scope = prices.new_scope()

    async def fail(name: str, sku: int) -> None:
        with calls[name].get_lock():
            calls[name].value += 1
        await asyncio.sleep(FAILURE_SECONDS)
        raise ConnectionError("the upstream is down")

    async def retry(name: str) -> None:
        cached = contestants[name](scope, partial(fail, name))
        ready.wait(START_TIMEOUT)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            with suppress(ConnectionError):
                await cached.get(0)
            await asyncio.sleep(RETRY_INTERVAL)

    def work(name: str) -> None:
        asyncio.run(retry(name))

    with running(WORKERS * [partial(work, name) for name in contestants]):
        pass
    for name, count in calls.items():
        recorder.record_count("outage-calls", name, seconds, "calls", count.value)
