#!/usr/bin/env python3
"""Measures the proxy's CPU time per request, for onceflight and nginx in front of the same backend.

    python3 bench/http/cpu.py target/release/onceflight [--seconds N] [--rounds N]

wrk uses 64 connections. Each GET has a new URL, and each POST a new UUID as its key, which onceflight stores in memory.
The time is `utime` and `stime` of /proc/PID/stat, which excludes the clients and the backend on the same cores.
Needs Linux, nginx and wrk (Debian: nginx-light, wrk).
"""

from __future__ import annotations

import argparse
import os
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import nginx

CONNECTIONS = 64

BACKEND = """
    server {{
        listen 127.0.0.1:{port};
        location / {{ return 200 "a response of some length, as many have, but no more than that\\n"; }}
    }}
"""

PROXY = """
    upstream backend {{ server 127.0.0.1:{backend}; keepalive {connections}; keepalive_requests 1000000000; }}
    server {{
        listen 127.0.0.1:{port};
        location / {{ proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection ""; }}
    }}
"""

# Lua scripts for wrk. The argument is the round number, which keeps keys unique across rounds.
REQUESTS = {
    "GET": """
        local count = 0
        function request() count = count + 1; return wrk.format("GET", "/" .. count) end
    """,
    "POST": """
        local round, count = 0, 0
        function init(arguments) round = tonumber(arguments[1]) end
        function request()
            count = count + 1
            local key = string.format('"%08x-5a1c-4d2e-9b7f-%012x"', round, count)
            return wrk.format("POST", "/orders", {["Idempotency-Key"] = key}, "a cup of tea")
        end
    """,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("onceflight", type=Path, help="the program, built with optimization")
    parser.add_argument("--seconds", type=int, default=5, help="duration per proxy and round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, ExitStack() as servers:
        directory = Path(name)
        proxies = start(servers, options.onceflight, directory)
        print("| request | round | proxy | µs in the program | µs in the kernel | together | × nginx |")
        print("|-|-|-|-|-|-|-|")
        medians = {}
        for method, text in REQUESTS.items():
            script = directory / "wrk.lua"
            script.write_text(text, encoding="utf-8")
            ratios = [compare(proxies, method, script, run, options.seconds) for run in range(1, options.rounds + 1)]
            medians[method] = statistics.median(ratios)
    print()
    for method, median in medians.items():
        print(f"A {method} takes {median:.2f} times nginx's CPU time (the median).")


def compare(proxies: dict[str, tuple[int, int]], method: str, script: Path, run: int, seconds: int) -> float:
    """Prints one round. Returns our time as a multiple of nginx's."""
    times = {name: measure(pid, port, script, run, seconds) for name, (pid, port) in proxies.items()}
    for name, (user, system) in times.items():
        ratio = (user + system) / sum(times["nginx"])
        print(f"| {method} | {run} | {name} | {user:.1f} | {system:.1f} | {user + system:.1f} | {ratio:.2f} |")
    return sum(times["onceflight"]) / sum(times["nginx"])


def start(servers: ExitStack, onceflight: Path, directory: Path) -> dict[str, tuple[int, int]]:
    """Starts the backend and both proxies. Returns the PID and port of each proxy."""

    def serve(server: subprocess.Popen[bytes], port: int) -> tuple[int, int]:
        servers.enter_context(server)
        servers.callback(server.terminate)
        while not is_listening(port):
            if server.poll() is not None:
                sys.exit(f"cpu: {server.args!r} doesn't start")
            time.sleep(0.01)
        return server.pid, port

    def serve_nginx(block: str, **values: int) -> tuple[int, int]:
        port = free_port()
        folder = directory / str(port)
        folder.mkdir()
        return serve(nginx.start(folder, block.format(port=port, **values)), port)

    _, backend = serve_nginx(BACKEND)
    plain = serve_nginx(PROXY, backend=backend, connections=CONNECTIONS)
    port = free_port()
    flags = ["--listen", f"127.0.0.1:{port}", "--backend", f"http://127.0.0.1:{backend}"]
    quiet = {**os.environ, "RUST_LOG": "error"}
    ours = subprocess.Popen([onceflight, "proxy", *flags], stdout=subprocess.DEVNULL, env=quiet)
    return {"nginx": plain, "onceflight": serve(ours, port)}


def measure(pid: int, port: int, script: Path, run: int, seconds: int) -> tuple[float, float]:
    """Returns the user and system CPU time per request, in microseconds."""
    before = cpu_seconds(pid)
    load = ["-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", "-s", str(script)]
    command = ["wrk", *load, f"http://127.0.0.1:{port}", "--", str(run)]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    after = cpu_seconds(pid)
    requests = re.search(r"(\d+) requests in", output)
    if not requests or "Non-2xx" in output:
        sys.exit(f"cpu: {output}")
    user, system = ((end - begin) * 1e6 / int(requests[1]) for begin, end in zip(before, after))
    return user, system


def cpu_seconds(pid: int) -> tuple[float, float]:
    """Returns the user and system CPU time of a process and its children, such as nginx's workers."""
    user = system = 0
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = stat.read_bytes().rpartition(b")")[2].split()
        except OSError:  # the process has exited
            continue
        if pid in (int(stat.parent.name), int(fields[1])):
            user, system = user + int(fields[11]), system + int(fields[12])
    ticks = os.sysconf("SC_CLK_TCK")
    return user / ticks, system / ticks


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


if __name__ == "__main__":
    main()
