"""Measures the payments a second of one worker, with and without `@once`. The two shops take turns."""

from __future__ import annotations

import itertools
import json
import os
import statistics
import subprocess
import sys
import time
import timeit
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from uuid import uuid4

from sqlalchemy import URL, NullPool, create_engine, text

from bench.payments.shops import SCHEMA, Settings
from bench.suite.relay import Relays, server_url
from bench.suite.rounds import Recorder
from bench.suite.servers import Servers, free_port
from bench.suite.workspace import ROOT

FRAMEWORKS = ("flask", "fastapi", "django")
DRIVERS = {"postgres": "postgresql+psycopg", "mysql": "mysql+mysqldb"}
CLIENTS = 16
ROUND_TRIP_SECONDS = 0.005
TURN_SECONDS = 5.0
ARRIVAL_SECONDS = 0.4
"""The clients start within this time. In lockstep, they would all wait for the bank while the worker is idle."""
PROBES = 50
REQUEST_TIMEOUT = 120.0
CONNECTIONS = (1, 8)
"""The values of the option `onceflight_connections`. The first is its default."""

WORKER_CORE, *LOAD_CORES = sorted(os.sched_getaffinity(0))
"""The worker has a core of its own, so that the clients and the relay don't take its CPU time."""

orders = itertools.count(1)


def measure(recorder: Recorder) -> None:
    os.sched_setaffinity(0, LOAD_CORES)
    contestants = {"plain shop": None} | {f"onceflight {count}": count for count in CONNECTIONS}
    for framework, database in itertools.product(FRAMEWORKS, DRIVERS):
        with Relays(recorder.workspace) as relays, Servers() as servers:
            shops = {}
            for name, connections in contestants.items():
                if framework == "django" and connections == CONNECTIONS[-1]:
                    continue  # Django claims on the request's own connection, and has no such option.
                port = start(servers, framework, Settings(create_database(relays, database), connections))
                take_turn(port)  # The first turn only opens the connections.
                shops[name] = partial(take_turn, port)
            recorder.compare({f"payments-{framework}-{database}": "1/s"}, shops, n=CLIENTS)


def create_database(relays: Relays, kind: str) -> str:
    """Creates a shop's database on a server of `scripts/servers.sh`, and returns its URL behind a relay."""
    server = server_url(kind).set(drivername=DRIVERS[kind])
    shop = server.set(database=f"shop_{uuid4().hex}")
    for url, statement in (server, f"CREATE DATABASE {shop.database}"), (shop, SCHEMA):
        engine = create_engine(url, isolation_level="AUTOCOMMIT")
        with engine.connect() as connection:
            connection.execute(text(statement))
        engine.dispose()
    # The relay's own overhead is part of the round trip.
    overhead = time_of_query(relays.start(shop, ROUND_TRIP_SECONDS)) - time_of_query(shop) - ROUND_TRIP_SECONDS
    return str(relays.start(shop, max(0, ROUND_TRIP_SECONDS - overhead)))


def time_of_query(url: URL) -> float:
    """Returns the median time of a trivial query, in seconds."""
    with create_engine(url, poolclass=NullPool).connect() as connection:
        with closing(connection.connection.cursor()) as cursor:
            return statistics.median(timeit.repeat(lambda: cursor.execute("SELECT 1"), number=1, repeat=PROBES))


def start(servers: Servers, framework: str, settings: Settings) -> int:
    """Starts one worker, and returns its port."""
    port = free_port()
    if framework == "fastapi":
        command = f"uvicorn --port {port} --factory bench.payments.shops:fastapi"
    else:
        command = f"gunicorn --bind 127.0.0.1:{port} --threads {CLIENTS} bench.payments.shops:{framework}()"
    environment = os.environ | {"SHOP": json.dumps(settings._asdict())}
    arguments = [sys.executable, "-m", *command.split(), "--log-level", "warning"]
    process = subprocess.Popen(arguments, cwd=ROOT, env=environment)
    os.sched_setaffinity(process.pid, {WORKER_CORE})
    servers.add(process, port)
    return port


def take_turn(port: int) -> list[float]:
    """Returns the payments a second. Each client pays new orders, one after another, for one turn."""

    def pay_orders(client: int) -> float:
        time.sleep(ARRIVAL_SECONDS * client / CLIENTS)
        began = time.monotonic()
        count = 0
        with closing(HTTPConnection("127.0.0.1", port, timeout=REQUEST_TIMEOUT)) as connection:
            while time.monotonic() < began + TURN_SECONDS:
                connection.request("POST", f"/{next(orders)}", headers={"Idempotency-Key": str(uuid4())})
                response = connection.getresponse()
                body = response.read()
                if response.status != 200:
                    raise RuntimeError(f"a payment got {response.status}: {body!r}")
                count += 1
        return count / (time.monotonic() - began)

    with ThreadPoolExecutor(CLIENTS) as clients:
        return [sum(clients.map(pay_orders, range(CLIENTS)))]
