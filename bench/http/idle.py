#!/usr/bin/env python3
"""Measures the cost of idle clients to the proxy, and the time to serve them one at a time and 64 at a time.

A run without the proxy shows how much of that time the client and the backend take.

    python3 bench/http/idle.py target/release/onceflight [--clients N]

Needs nginx (Debian: nginx-light) as the backend, and as many file descriptors as clients.
"""

from __future__ import annotations

import argparse
import resource
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import nginx

BACKEND = 'server {{ listen 127.0.0.1:{port}; location / {{ return 200 "ok"; }} }}'


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("onceflight", type=Path, help="the program, built with optimization")
    parser.add_argument("--clients", type=int, default=8000)
    options = parser.parse_args()
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as directory:
        backend = nginx.start(Path(directory), BACKEND.format(port=port))
        command = [options.onceflight, "proxy", "--listen", "127.0.0.1:0", "--backend", f"http://127.0.0.1:{port}"]
        proxy = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        try:
            assert proxy.stdout is not None
            address = proxy.stdout.readline().split()[-1]
            measure(address, proxy.pid, options.clients)
            print("without the proxy:")
            direct = connect(f"127.0.0.1:{port}", options.clients)
            send_requests(direct, 1)
            send_requests(direct, 64)
        finally:
            for server in (proxy, backend):
                server.terminate()
                server.wait()


def measure(address: str, pid: int, count: int) -> None:
    clients = connect(address, count)
    print_usage(pid)
    send_requests(clients, 1)
    print_usage(pid)
    send_requests(clients, 64)


def connect(address: str, count: int) -> list[socket.socket]:
    host, port = address.rsplit(":", 1)
    began = time.monotonic()
    clients = [socket.create_connection((host, int(port)), timeout=120) for _ in range(count)]
    print(f"{count} clients connected within {time.monotonic() - began:.2f} s")
    return clients


def send_requests(clients: list[socket.socket], concurrency: int) -> None:
    """Sends one request from each client, with `concurrency` requests outstanding at a time."""
    began = time.monotonic()
    answered = 0
    for first in range(0, len(clients), concurrency):
        group = clients[first : first + concurrency]
        for number, client in enumerate(group, first):
            client.sendall(b"GET /%d HTTP/1.1\r\nhost: x\r\n\r\n" % number)
        answered += sum(client.recv(4096).startswith(b"HTTP/1.1 200") for client in group)
    print(f"{answered} answered within {time.monotonic() - began:.2f} s, {concurrency} at once")


def print_usage(pid: int) -> None:
    """Prints the resident memory and thread count of a process."""
    status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
    lines = (" ".join(line.split()) for line in status.splitlines() if line.startswith(("VmRSS", "Threads")))
    print(", ".join(lines))


if __name__ == "__main__":
    main()
