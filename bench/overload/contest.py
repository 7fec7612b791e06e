"""Runs all contestants at once, because they mostly wait. Each has its own process, connections and relay."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import sys
import tempfile
import traceback
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from sqlalchemy import NullPool, create_engine

from bench.overload import callers, load
from bench.overload.callers import Call, Store, Work
from bench.suite.proxy import Proxies
from bench.suite.relay import Relays, server_url
from bench.suite.rounds import Recorder
from bench.suite.servers import Server
from onceflight import Table

# docs/benchmarks.md states these parameters.
STORES = ("postgres", "redis")
ROUND_TRIP_SECONDS = 0.25
THREAD_CONNECTIONS = 4
"""A small pool keeps the number of waiting threads in the hundreds."""
ASYNC_CONNECTIONS = 8
"""A table makes 16 large saves at a time for async calls, so each gets a connection within a few round trips."""
RESULT_LEN = 65 << 10
"""Smaller saves would share requests, so the store's distance would not limit a table's capacity."""
WORK = Work(seconds=0.01, result="x" * RESULT_LEN)
"""Without any duration, a control would take its connection back before a waiting caller could."""
PROXY_FLAGS = ("--wait-ms", str(1000 * callers.TIMEOUT), "--ttl", f"{callers.TTL}s")

# Measures a contestant by the given schedule.
Contestant = Callable[[load.Schedule], list[load.Figure]]


class Backend(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    # The body would otherwise wait until the proxy acknowledges the headers.
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        body = WORK.run().encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class BackendServer(ThreadingHTTPServer):
    # The default of 5 would delay the proxies' connections by a retransmission.
    request_queue_size = 1024


def measure(recorder: Recorder) -> None:
    create_tables()
    backend = start_backend()
    contestants: dict[tuple[str, str], Contestant] = {}
    program = recorder.workspace.built / "onceflight"
    with (
        tempfile.TemporaryDirectory() as directory,
        Relays(recorder.workspace) as relays,
        Proxies(Path(directory), program) as proxies,
    ):
        for (kind, name), open_caller in callers.IN_PYTHON.items():
            connections = THREAD_CONNECTIONS if name.endswith("threads") else ASYNC_CONNECTIONS
            store = distant_store(relays, kind, connections)
            contestants[kind, name] = partial(run, partial(open_caller, store, WORK), connections, None)
        for kind in STORES:
            store = distant_store(relays, kind, ASYNC_CONNECTIONS)
            proxy = proxies.onceflight(backend, *PROXY_FLAGS, store=store.table_url)
            client = partial(callers.proxy_client, proxy.port)
            contestants[kind, "onceflight proxy"] = partial(run, client, ASYNC_CONNECTIONS, proxy.pid)
        run_all(recorder, contestants)


def run_all(recorder: Recorder, contestants: dict[tuple[str, str], Contestant]) -> None:
    schedule = load.QUICK if recorder.workspace.quick else load.FULL
    # A forked process would inherit the backend's socket, and the memory of this one.
    with ProcessPoolExecutor(len(contestants), multiprocessing.get_context("spawn")) as processes:
        running = {key: processes.submit(contestant, schedule) for key, contestant in contestants.items()}
    for (kind, name), finished in running.items():
        if error := finished.exception():
            print(f"{name} failed on {kind}:", *traceback.format_exception(error), flush=True)
            continue
        for figure in finished.result():
            recorder.record_count(f"overload-{kind}-{figure.name}", name, figure.load, figure.unit, figure.value)
    if any(finished.exception() for finished in running.values()):
        sys.exit("a contestant failed")


def run(
    open_caller: Callable[[], Call], connections: int, proxy_pid: int | None, schedule: load.Schedule
) -> list[load.Figure]:
    """This is the entry point of a contestant's process."""
    return asyncio.run(load.measure(open_caller(), connections, proxy_pid or os.getpid(), schedule))


def create_tables() -> None:
    """Creates the tables in Postgres without a relay, behind which that would exceed the timeout.

    Each store also gets a record, because a proxy makes fewer requests if it finds its store empty.
    """
    for kind in STORES:
        with Table(str(server_url(kind)), completed_ttl=callers.TTL) as table:
            table.run("first key", WORK.run)
    postgres = Store(str(server_url("postgres")), connections=1)
    with create_engine(postgres.engine_url, poolclass=NullPool).begin() as connection:
        connection.execute(callers.SCHEMA)


def distant_store(relays: Relays, kind: str, connections: int) -> Store:
    return Store(str(relays.start(server_url(kind), ROUND_TRIP_SECONDS)), connections)


def start_backend() -> Server:
    """Starts the proxies' backend, which runs until the process exits."""
    server = BackendServer(("127.0.0.1", 0), Backend)
    Thread(target=server.serve_forever, daemon=True).start()
    return Server(os.getpid(), server.server_port)
