"""Prints the payments a second of one worker, with and without `@once`. The two shops take turns."""

from __future__ import annotations

import argparse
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
from http.client import HTTPConnection
from pathlib import Path
from uuid import uuid4

from sqlalchemy import URL, NullPool, create_engine, make_url, text

from bench.payments.relay import Relay
from bench.payments.shops import SCHEMA, Settings
from bench.suite.servers import Servers, free_port

ROOT = Path(__file__).resolve().parents[2]
FRAMEWORKS = ("flask", "fastapi", "django")
DRIVERS = {"postgres": "postgresql+psycopg", "mysql": "mysql+mysqldb"}
CLIENTS = 16
TURN_SECONDS = 5.0
ARRIVAL_SECONDS = 0.4
"""The clients start within this time. In lockstep, they would all wait for the bank while the worker is idle."""
PROBES = 50
REQUEST_TIMEOUT = 120.0
# These are SQLAlchemy's defaults.
DEFAULT_POOL_SIZE = 5
DEFAULT_MAX_OVERFLOW = 10

WORKER_CORE, *LOAD_CORES = sorted(os.sched_getaffinity(0))
"""The worker has a core of its own, so that the clients and the relay don't take its CPU time."""

orders = itertools.count(1)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.payments", description=__doc__)
    parser.add_argument("--frameworks", nargs="+", choices=FRAMEWORKS, default=FRAMEWORKS)
    parser.add_argument("--databases", nargs="+", choices=DRIVERS, default=DRIVERS)
    parser.add_argument("--round-trip", type=float, default=5, help="in milliseconds")
    parser.add_argument("--pool-size", type=int, default=DEFAULT_POOL_SIZE)
    parser.add_argument("--max-overflow", type=int, default=DEFAULT_MAX_OVERFLOW)
    parser.add_argument("--load-user", action="store_true", help="query the database before the view")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    os.sched_setaffinity(0, LOAD_CORES)
    print(f"{'':20}{'without':>8}{'with':>8}{'ratio':>8}  range")
    for framework, database in itertools.product(options.frameworks, options.databases):
        with Servers() as servers:
            ports = []
            for has_once in False, True:
                url = create_database(database, options.round_trip / 1000)
                settings = Settings(url, has_once, options.pool_size, options.max_overflow, options.load_user)
                ports.append(start(servers, framework, settings))
            # The first round only opens the connections.
            rounds = [[measure(port) for port in ports] for _ in range(1 + options.rounds)][1:]
        plain, protected = (statistics.median(rates) for rates in zip(*rounds))
        ratios = [with_once / without for without, with_once in rounds]
        figures = f"{plain:8.1f}{protected:8.1f}{statistics.median(ratios):8.2f}  {min(ratios):.2f}-{max(ratios):.2f}"
        print(f"{framework:10}{database:10}{figures}", flush=True)


def create_database(kind: str, round_trip: float) -> str:
    """Creates a shop's database on a server of `scripts/servers.sh`, and returns its URL behind a relay."""
    server = make_url(os.environ[f"ONCEFLIGHT_TEST_{kind.upper()}"]).set(drivername=DRIVERS[kind])
    shop = server.set(database=f"shop_{uuid4().hex}")
    for url, statement in (server, f"CREATE DATABASE {shop.database}"), (shop, SCHEMA):
        engine = create_engine(url, isolation_level="AUTOCOMMIT")
        with engine.connect() as connection:
            connection.execute(text(statement))
        engine.dispose()
    assert server.port is not None, "the private servers have no default ports"
    relay = Relay(server.port, round_trip)
    distant = shop.set(port=relay.port)
    # The relay's own overhead is part of the round trip.
    overhead = time_of_query(distant) - time_of_query(shop) - round_trip
    relay.delay = max(0, round_trip - overhead)
    return str(distant)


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
    environment = {"PYTHONPATH": str(ROOT / "python"), **os.environ, "SHOP": json.dumps(settings._asdict())}
    arguments = [sys.executable, "-m", *command.split(), "--log-level", "warning"]
    process = subprocess.Popen(arguments, cwd=ROOT, env=environment)
    os.sched_setaffinity(process.pid, {WORKER_CORE})
    servers.add(process, port)
    return port


def measure(port: int) -> float:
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
        return sum(clients.map(pay_orders, range(CLIENTS)))


if __name__ == "__main__":
    main()
