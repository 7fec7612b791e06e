"""Measures one contestant's capacity, and then sends it multiples of that rate, whether or not its calls return."""

from __future__ import annotations

import asyncio
import statistics
import time
from typing import NamedTuple
from uuid import uuid4

from bench.overload.callers import Call
from bench.suite import machine

# The loads are percentages of the capacity. The normal load also follows each overload.
NORMAL_LOAD = 80
OVERLOADS = (200, 500)
CLIENTS_PER_CONNECTION = 4
"""This many clients keep every connection busy even if their claims share requests, and none of them times out."""
CONNECT_ATTEMPTS = 5
"""A first call can time out, because a new connection to Postgres takes about a dozen round trips."""
SAMPLE_SECONDS = 0.25
MAX_LAG_SECONDS = 1.0
"""A call that starts later than this shows that the machine cannot keep the rate."""


class Schedule(NamedTuple):
    """The duration of each stage, in seconds."""

    capacity: float
    normal: float
    overload: float
    recovery: float


# An overloaded table stops rejecting calls every 30 seconds, so each third of an overload has that length.
FULL = Schedule(capacity=30, normal=30, overload=90, recovery=40)
QUICK = Schedule(capacity=3, normal=3, overload=9, recovery=3)


class Figure(NamedTuple):
    name: str
    load: int
    unit: str
    value: float


class OpenLoop:
    """Starts calls at a fixed rate, and records their outcomes."""

    def __init__(self, call: Call, tasks: asyncio.TaskGroup) -> None:
        self._call = call
        self._tasks = tasks
        self._due = time.monotonic()
        self._successes = 0
        self.last_failure = self._due
        self.longest_call = 0.0

    async def send(self, rate: float, seconds: float) -> float:
        """Returns the successful calls a second during this time, whenever they started."""
        began = time.monotonic()
        earlier = self._successes
        for _ in range(round(rate * seconds)):
            self._tasks.create_task(self._record_call())
            self._due += 1 / rate
            remaining = self._due - time.monotonic()
            if remaining < -MAX_LAG_SECONDS:
                raise RuntimeError(f"a call is {-remaining:.1f} s late; is the machine busy?")
            # Yielding before an overdue call would limit the rate to one call per iteration of the event loop.
            if remaining > 0:
                await asyncio.sleep(remaining)
        return (self._successes - earlier) / (time.monotonic() - began)

    async def _record_call(self) -> None:
        began = time.monotonic()
        if await self._call(str(uuid4())):
            self._successes += 1
        else:
            self.last_failure = time.monotonic()
        self.longest_call = max(self.longest_call, time.monotonic() - began)


async def measure(call: Call, connections: int, pid: int, schedule: Schedule) -> list[Figure]:
    """`pid` is the process whose memory and threads are measured."""
    capacity = await measure_capacity(call, CLIENTS_PER_CONNECTION * connections, schedule.capacity)
    figures = [Figure("capacity", 0, "1/s", capacity), await measure_normal_load(call, capacity, schedule)]
    for load in OVERLOADS:
        figures += await measure_overload(call, capacity, load, pid, schedule)
    return figures


async def measure_capacity(call: Call, clients: int, seconds: float) -> float:
    """Returns the calls a second of a closed loop, in which each client waits for its previous call."""

    async def connect() -> None:
        for _ in range(CONNECT_ATTEMPTS):
            if await call(str(uuid4())):
                return
        raise RuntimeError("the contestant cannot reach its store")

    async def repeat_calls(until: float) -> int:
        count = 0
        while time.monotonic() < until:
            if not await call(str(uuid4())):
                raise RuntimeError("a call failed without an overload")
            count += 1
        return count

    await asyncio.gather(*(connect() for _ in range(clients)))
    began = time.monotonic()
    counts = await asyncio.gather(*(repeat_calls(began + seconds) for _ in range(clients)))
    # A sum of each client's own rate would be too high, because the first calls find an empty queue.
    return sum(counts) / (time.monotonic() - began)


async def measure_normal_load(call: Call, capacity: float, schedule: Schedule) -> Figure:
    rate = capacity * NORMAL_LOAD / 100
    third = schedule.normal / 3
    async with asyncio.TaskGroup() as tasks:
        loop = OpenLoop(call, tasks)
        await loop.send(rate, third)
        goodput = await loop.send(rate, 2 * third)
    return Figure("goodput", NORMAL_LOAD, "%", 100 * goodput / capacity)


async def measure_overload(call: Call, capacity: float, load: int, pid: int, schedule: Schedule) -> list[Figure]:
    """The queues fill during the first third of the overload, so only the other two count."""
    rate = capacity * load / 100
    third = schedule.overload / 3
    figures = []
    goodputs = []
    async with asyncio.TaskGroup() as tasks:
        loop = OpenLoop(call, tasks)
        await loop.send(rate, third)
        for name in "second", "last":
            peaks = tasks.create_task(measure_peaks(pid, third))
            goodputs.append(await loop.send(rate, third))
            memory, threads = await peaks
            figures.append(Figure(f"memory-{name}", load, "bytes", memory))
            figures.append(Figure(f"threads-{name}", load, "threads", threads))
        dropped = time.monotonic()
        await loop.send(capacity * NORMAL_LOAD / 100, schedule.recovery)
    return [
        Figure("goodput", load, "%", 100 * statistics.mean(goodputs) / capacity),
        Figure("longest-call", load, "s", loop.longest_call),
        Figure("recovery", load, "s", max(0, loop.last_failure - dropped)),
        *figures,
    ]


async def measure_peaks(pid: int, seconds: float) -> tuple[int, int]:
    """Returns the most resident bytes and the most threads of a process. It ends within `seconds`."""
    memory = 0
    threads = 0
    end = time.monotonic() + seconds - 2 * SAMPLE_SECONDS
    while time.monotonic() < end:
        await asyncio.sleep(SAMPLE_SECONDS)
        memory = max(memory, machine.resident_bytes(pid))
        threads = max(threads, machine.thread_count(pid))
    return memory, threads
