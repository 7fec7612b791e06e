"""Measures the wall-clock time of the job `true`, with and without `onceflight run`."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
import uuid
from functools import partial

from bench.suite.rounds import Recorder

SERVERS = ["postgres", "mysql", "redis"]
RUNS_PER_ROUND = 20


def measure(recorder: Recorder) -> None:
    # The default store must be on a disk, and the system's temporary directory may be in memory.
    with tempfile.TemporaryDirectory(dir=recorder.workspace.directory) as state:
        os.environ["XDG_STATE_HOME"] = state
        os.environ.pop("ONCEFLIGHT_STORE", None)
        job = shutil.which("true") or "true"
        run = [str(recorder.workspace.built / "onceflight"), "run"]
        stores = {name: ["--store", os.environ[f"ONCEFLIGHT_TEST_{name.upper()}"]] for name in SERVERS}
        stores["sqlite"] = []
        commands = {
            "bare": [job],
            "flock": ["flock", f"{state}/lock", job],
            **{name: [*run, *store, "--key", "{key}", "--", job] for name, store in stores.items()},
        }
        for command in commands.values():
            milliseconds(command)  # This creates the store's tables.
        contestants = {name: partial(milliseconds, command) for name, command in commands.items()}
        recorder.compare({"job": "ms"}, contestants, repeats=RUNS_PER_ROUND)


def milliseconds(command: list[str]) -> list[float]:
    """Runs a command with a new key, so that the job is never replayed."""
    words = [uuid.uuid4().hex if word == "{key}" else word for word in command]
    start = time.perf_counter()
    subprocess.run(words, stdin=subprocess.DEVNULL, check=True)
    return [(time.perf_counter() - start) * 1e3]
