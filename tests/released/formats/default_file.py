"""The file in which a proxy without `--store` keeps its keys. Its name is derived from `--backend`."""

from __future__ import annotations

import os
import subprocess
import threading
import unittest
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from socketserver import ThreadingUnixStreamServer
from tempfile import TemporaryDirectory
from typing import Any

from fixtures import Sqlite
from program import ADA, Backend, Proxy, uuid

SOCKET = "backend.sock"
BACKEND = f"unix:/proc/self/cwd/{SOCKET}"
"""This URL is the same in every run, although each proxy has its own directory and backend."""
BACKEND_HOST = ["--backend-host", "shop.internal"]
ORDERS = {uuid(0): [], "7": [], uuid(1): BACKEND_HOST, "8": BACKEND_HOST}
"""Maps each key to the flags of the proxy that received it."""


@contextmanager
def proxy(state_home: str, label: bytes, flags: list[str]) -> Iterator[Proxy]:
    """Runs a proxy without `--store`, and then kills it."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ONCEFLIGHT_")}
    environment["XDG_STATE_HOME"] = state_home
    command = [os.environ["ONCEFLIGHT_PROGRAM"], "proxy", "--listen", "127.0.0.1:0", "--backend", BACKEND, *flags]
    with TemporaryDirectory() as directory:
        backend: Any = ThreadingUnixStreamServer(f"{directory}/{SOCKET}", Backend)
        backend.label = label
        threading.Thread(target=backend.serve_forever, args=[0.01], daemon=True).start()
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with backend, subprocess.Popen(command, env=environment, cwd=directory, **output) as process:
            try:
                yield Proxy(process.stdout.readline().split()[-1].decode(), backend)
            finally:
                process.kill()
                backend.shutdown()


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        state_home = store.directory.name
        for key, flags in ORDERS.items():
            with proxy(state_home, b"old", flags) as old:
                assert old.order(key, ADA) == "201 old"
        [path] = Path(state_home).rglob("*.db")
        store.path = str(path)
        store.save(f"{release}/default_file", path=str(path.relative_to(state_home)))


class DefaultFile(unittest.TestCase):
    def test_orders_are_replayed_with_and_without_a_backend_host(self) -> None:
        with closing(Sqlite()) as store:
            state_home = store.directory.name
            path = Path(state_home, store.load("9efe570/default_file")["path"])
            path.parent.mkdir()
            Path(store.path).rename(path)
            for key, flags in ORDERS.items():
                with self.subTest(key), proxy(state_home, b"new", flags) as new:
                    self.assertEqual(new.order(key, ADA), "201 old")
