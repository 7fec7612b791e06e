"""Runs HTTP servers on loopback, and measures them under wrk."""

from __future__ import annotations

import re
import socket
import subprocess
import time
from contextlib import ExitStack
from typing import NamedTuple

from bench.suite import machine


class Server(NamedTuple):
    pid: int
    port: int


class Servers(ExitStack):
    """Stops its servers in reverse order on exit."""

    def add(self, process: subprocess.Popen[bytes], port: int) -> Server:
        """Takes ownership of a process, and waits until it listens."""
        self.enter_context(process)
        self.callback(process.terminate)
        while not is_listening(port):
            if process.poll() is not None:
                raise RuntimeError(f"{process.args!r} failed to start")
            time.sleep(0.01)
        return Server(process.pid, port)


def run_wrk(server: Server, path: str, connections: int, seconds: int, *arguments: str) -> tuple[float, float]:
    """Returns the requests per second, and the server's own CPU time per request in microseconds."""
    load = ["-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "30s"]
    command = ["wrk", *load, f"http://127.0.0.1:{server.port}{path}", *arguments]
    before = machine.cpu_seconds(server.pid)
    output = subprocess.check_output(command, text=True)
    cpu = machine.cpu_seconds(server.pid) - before
    totals = re.search(r"([1-9]\d*) requests in.*Requests/sec:\s*([\d.]+)", output, re.DOTALL)
    if not totals or "Non-2xx" in output or "Socket errors" in output:
        raise RuntimeError(f"requests failed:\n{output}")
    return float(totals[2]), cpu * 1e6 / int(totals[1])


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
