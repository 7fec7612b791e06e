"""The commands, flags and defaults in the program's help, and the names of the proxy's metrics."""

from __future__ import annotations

import http.client
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

FLAG = re.compile(r"^ {2}(?:(-\w), | {4})(--[\w-]+)(.*)((?:\n(?: {10}.*)?$)*)", re.MULTILINE)


def flags(program: Path) -> Iterator[tuple[str, str]]:
    overview = subprocess.check_output([program, "--help"], text=True)
    for command in re.findall(r"^  ([a-z]+)  ", overview, re.MULTILINE):
        yield command, ""
        text = subprocess.check_output([program, "help", command], text=True)
        for short, flag, value, description in FLAG.findall(text):
            name = f"{command} {flag}"
            yield name, short
            yield name, "takes a value" if value else ""
            for default in re.findall(r"\[default: .*?\]", " ".join(description.split())):
                yield name, default


def metrics(program: Path) -> Iterator[tuple[str, str]]:
    with socket.create_server(("127.0.0.1", 0)) as backend:
        url = f"http://127.0.0.1:{backend.getsockname()[1]}"
        command = [program, "proxy", "--backend", url, "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
        command += ["--store", "memory:"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, env={}) as proxy:
            try:
                address = next(line.split()[-1] for line in proxy.stdout if line.startswith("admin on "))
                with closing(http.client.HTTPConnection(address)) as connection:
                    connection.request("GET", "/metrics")
                    page = connection.getresponse().read().decode()
            finally:
                proxy.kill()
    yield from re.findall(r"^(\w+)(\S*) ", page, re.MULTILINE)
