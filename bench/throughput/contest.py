"""Compares onceflight's default settings with hand-written clients. Each run has a new process and an empty store."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from sqlalchemy import NullPool, create_engine

from bench.overload import callers
from bench.suite import proxy
from bench.suite.relay import Relays, server_url
from bench.suite.rounds import Contestant, Recorder, program
from bench.suite.servers import Server

# docs/benchmarks.md states these parameters.
STORES = ("postgres", "redis")
ROUND_TRIP_SECONDS = 0.005
RUST_CALLERS = (1, 256, 1024)
ASYNCIO_TASKS = 256
PROXY_CLIENTS = 256

CONTESTANTS = ("onceflight", "hand-written")
RUN_SECONDS = 0.8
LONE_CALLER_SECONDS = 0.3
"""A lone caller only waits for the relay, so its rate hardly varies."""
ASYNCIO_COMMAND = (sys.executable, "-m", "bench.throughput.tasks")


def measure(recorder: Recorder) -> None:
    rust_program = recorder.workspace.built / "throughput"
    with Relays(recorder.workspace) as relays:
        for kind in STORES:
            url = str(relays.start(server_url(kind), ROUND_TRIP_SECONDS))
            for mode in "threads", "tasks":
                for count in RUST_CALLERS:
                    compare_programs(recorder, kind, mode, (rust_program, mode), url, count)
            compare_programs(recorder, kind, "asyncio", ASYNCIO_COMMAND, url, ASYNCIO_TASKS)
            compare_proxy(recorder, kind, url)


def compare_programs(recorder: Recorder, kind: str, mode: str, command: Sequence[object], url: str, count: int) -> None:
    seconds = LONE_CALLER_SECONDS if count == 1 else RUN_SECONDS
    programs = {name: program(*command, name, url, count, seconds) for name in CONTESTANTS}
    contestants = {name: partial(run_on_empty_store, kind, run) for name, run in programs.items()}
    recorder.compare({f"throughput-{kind}-{mode}": "1/s"}, contestants, n=count)


def compare_proxy(recorder: Recorder, kind: str, url: str) -> None:
    executable = recorder.workspace.built / "onceflight"
    with tempfile.TemporaryDirectory() as name, proxy.Proxies(Path(name), executable) as servers:
        directory = Path(name)
        backend = servers.nginx(proxy.BACKEND)
        through_proxy = partial(load_new_proxy, directory, executable, backend, url, proxy.LOAD_SECONDS)
        contestants: dict[str, Contestant] = {
            "onceflight": partial(run_on_empty_store, kind, through_proxy),
            "backend": partial(post_new_keys, directory, backend, proxy.LOAD_SECONDS),
        }
        recorder.compare({f"throughput-{kind}-proxy": "1/s"}, contestants, n=PROXY_CLIENTS)


def load_new_proxy(directory: Path, executable: Path, backend: Server, url: str, seconds: int) -> list[float]:
    with proxy.Proxies(directory, executable) as servers:
        server = servers.onceflight(backend, store=url)
        post_new_keys(directory, server, proxy.LOAD_SECONDS)  # This opens the proxy's connections.
        return post_new_keys(directory, server, seconds)


def post_new_keys(directory: Path, server: Server, seconds: int) -> list[float]:
    rate, _ = proxy.apply_load(directory, "POST", server, PROXY_CLIENTS, seconds)
    return [rate]


def run_on_empty_store(kind: str, contestant: Contestant) -> Sequence[float]:
    """Deletes all data first, so that no run pays for vacuuming or rewriting the records of an earlier one."""
    store = callers.Store(str(server_url(kind)), connections=1)
    if kind == "redis":
        with callers.redis.Redis.from_url(store.url) as client:
            client.flushall()
    else:
        with create_engine(store.engine_url, poolclass=NullPool).begin() as connection:
            connection.exec_driver_sql("DROP SCHEMA public CASCADE")
            connection.exec_driver_sql("CREATE SCHEMA public")
            connection.execute(callers.SCHEMA)
    return contestant()
