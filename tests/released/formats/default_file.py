"""The file in which a proxy without `--store` keeps its keys. Its name is derived from its backend."""

from __future__ import annotations

import os
import shutil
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
FIXTURES = ["default_file", "backend_host_file"]
"""One for each file, in the order of their creation. Up to 0.2.0, there was only the first."""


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
        paths: list[Path] = []
        for key, flags in ORDERS.items():
            with proxy(state_home, b"old", flags) as old:
                assert old.order(key, ADA) == "201 old"
            paths += [path for path in Path(state_home).rglob("*.db") if path not in paths]
        for name, path in zip(FIXTURES, paths):
            store.path = str(path)
            store.save(f"{release}/{name}", path=str(path.relative_to(state_home)))


def load(state_home: str, fixture: str) -> None:
    with closing(Sqlite()) as store:
        path = Path(state_home, store.load(fixture)["path"])
        path.parent.mkdir(exist_ok=True)
        shutil.move(store.path, path)


class DefaultFile(unittest.TestCase):
    def test_orders_are_replayed_with_and_without_a_backend_host(self) -> None:
        with TemporaryDirectory() as state_home:
            load(state_home, "9efe570/default_file")
            for key, flags in ORDERS.items():
                with self.subTest(key), proxy(state_home, b"new", flags) as new:
                    self.assertEqual(new.order(key, ADA), "201 old")

    def test_orders_are_replayed_only_from_the_file_of_their_backend_host(self) -> None:
        with TemporaryDirectory() as state_home:
            for name in FIXTURES:
                load(state_home, f"d346592/{name}")
            for flags in ([], BACKEND_HOST, ["--backend-host", "other.internal"]):
                with self.subTest(flags), proxy(state_home, b"new", flags) as new:
                    for key, first_flags in ORDERS.items():
                        self.assertEqual(new.order(key, ADA), "201 old" if flags == first_flags else "201 new")
