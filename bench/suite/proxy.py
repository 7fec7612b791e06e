"""Compares the proxy with nginx in front of the same backend, and measures its memory with many idle clients.

Each GET has a new URL and each POST a new key, so no request is coalesced or replayed, and the figures show pure
overhead. The backend is an nginx that responds immediately.
"""

from __future__ import annotations

import itertools
import os
import resource
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.suite import machine, nginx
from bench.suite.rounds import Recorder
from bench.suite.servers import Server, Servers, free_port, run_wrk

CONNECTIONS = 64
IDLE_CLIENTS = 8000
LOAD_SECONDS = 1  # wrk accepts no shorter time.
LOADS_PER_ROUND = 2

BACKEND = """
    server {{
        listen 127.0.0.1:{port};
        location / {{ return 200 "a response of some length, as many have, but no more than that\\n"; }}
    }}
"""

PROXY = """
    proxy_cache_path {directory}/cache keys_zone=cache:64m max_size=64m;
    upstream backend {{ server 127.0.0.1:{backend}; keepalive {connections}; keepalive_requests 1000000000; }}
    server {{
        listen 127.0.0.1:{port};
        location / {{ proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection ""; {extra} }}
    }}
"""
CACHE_LOCK = "proxy_cache cache; proxy_cache_lock on; proxy_cache_valid 200 1s;"

# The Lua script for wrk. Its arguments are the method and a number that keeps URLs and keys unique across runs.
WRK_SCRIPT = """
    local method, run, count = "", 0, 0
    function init(arguments) method, run = arguments[1], tonumber(arguments[2]) end
    function request()
        count = count + 1
        local id = string.format("%08x-5a1c-4d2e-9b7f-%012x", run, count)
        if method == "GET" then return wrk.format("GET", "/" .. id) end
        return wrk.format("POST", "/orders", {["Idempotency-Key"] = '"' .. id .. '"'}, "a cup of tea")
    end
"""
RUN_NUMBERS = itertools.count(1)


class Proxies(Servers):
    """Starts the proxies and their backend."""

    def __init__(self, directory: Path, program: Path) -> None:
        super().__init__()
        self._directory, self._program = directory, program
        directory.chmod(0o755)  # nginx's workers may run as another user.

    def nginx(self, block: str, **values: object) -> Server:
        port = free_port()
        directory = self._directory / str(port)
        directory.mkdir()
        block = block.format(port=port, directory=directory, connections=CONNECTIONS, **values)
        return self.add(nginx.start(directory, block), port)

    def onceflight(self, backend: Server, *flags: str, store: str = "memory:") -> Server:
        port = free_port()
        addresses = ["--listen", f"127.0.0.1:{port}", "--backend", f"http://127.0.0.1:{backend.port}"]
        # A short TTL keeps the stored keys from accumulating over the rounds.
        command = [str(self._program), "proxy", *addresses, "--ttl", "60s", "--store", store, *flags]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, env=os.environ | {"RUST_LOG": "error"})
        return self.add(process, port)


def measure(recorder: Recorder) -> None:
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    program = recorder.workspace.built / "onceflight"
    # nginx's cache and the SQLite file are in memory, so that the disk's speed is not measured.
    with tempfile.TemporaryDirectory(dir="/dev/shm") as name, Proxies(Path(name), program) as servers:
        directory = Path(name)
        backend = servers.nginx(BACKEND)
        plain = servers.nginx(PROXY, backend=backend.port, extra="")

        posts = {
            "nginx": plain,
            "onceflight": servers.onceflight(backend),
            "onceflight sqlite": servers.onceflight(backend, store=f"sqlite:{directory}/keys.db"),
        }
        gets = {
            "nginx": plain,
            "nginx cache lock": servers.nginx(PROXY, backend=backend.port, extra=CACHE_LOCK),
            "onceflight": servers.onceflight(backend, "--coalesce", "get,head"),
        }
        # GET comes last, because nginx keeps deleting cache files after its rounds.
        for method, proxies in (("post", posts), ("get", gets)):
            load = partial(apply_load, directory, method.upper())
            units = {f"proxy-{method}-rate": "1/s", f"proxy-{method}-cpu": "us"}
            contestants = {name: partial(load, proxy) for name, proxy in proxies.items()}
            recorder.compare(units, contestants, CONNECTIONS, repeats=LOADS_PER_ROUND)

        clients = recorder.scaled(IDLE_CLIENTS)
        memory = idle_memory(servers.onceflight(backend), clients)
        recorder.record_count("proxy-idle", "onceflight", clients, "bytes", memory)


def apply_load(
    directory: Path, method: str, server: Server, connections: int = CONNECTIONS, seconds: int = LOAD_SECONDS
) -> tuple[float, float]:
    """Sends requests with new URLs or keys, and returns the figures of `run_wrk`."""
    script = directory / "requests.lua"
    script.write_text(WRK_SCRIPT, encoding="utf-8")
    return run_wrk(server, "/", connections, seconds, "-s", str(script), "--", method, str(next(RUN_NUMBERS)))


def idle_memory(proxy: Server, count: int) -> int:
    """Returns the proxy's resident memory while `count` clients stay connected after one request each."""
    with ExitStack() as clients:
        for number in range(count):
            client = clients.enter_context(socket.create_connection(("127.0.0.1", proxy.port), timeout=30))
            client.sendall(b"GET /%d HTTP/1.1\r\nhost: localhost\r\n\r\n" % number)
            if not (response := client.recv(4096)).startswith(b"HTTP/1.1 200"):
                raise RuntimeError(f"client {number} received {response!r}")
        return machine.resident_bytes(proxy.pid)
