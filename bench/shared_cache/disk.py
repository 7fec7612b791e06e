"""Measures the peak disk use of a cache with a size limit, while several processes write five times that much."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import diskcache

import onceflight
from bench.shared_cache.workers import WORKERS, running
from bench.suite.rounds import Recorder

MIB = 1 << 20
LIMIT_MIB = 32
RESULT_LEN = 100_000  # docs/benchmarks.md states this parameter.
RESULTS_PER_WORKER = 5 * LIMIT_MIB * MIB // (RESULT_LEN * WORKERS)
TTL = 3600
SAMPLE_INTERVAL = 0.005
BLOCK_LEN = 512  # the unit of `st_blocks`

Run = Callable[[str, Callable[[], bytes]], object]


def with_onceflight(folder: Path) -> Run:
    return onceflight.Table(f"sqlite:{folder}/cache.db", completed_ttl=TTL, max_completed_bytes=LIMIT_MIB * MIB).run


def with_diskcache(folder: Path) -> Run:
    cache = diskcache.Cache(folder, size_limit=LIMIT_MIB * MIB)
    return lambda key, work: cache.get(key) or cache.set(key, work(), TTL)


def measure(recorder: Recorder) -> None:
    for name, contestant in (("onceflight", with_onceflight), ("diskcache", with_diskcache)):
        with tempfile.TemporaryDirectory(dir=recorder.workspace.directory) as folder:
            peak = peak_bytes(contestant, Path(folder), recorder.scaled(RESULTS_PER_WORKER))
        recorder.record_count("disk-peak", name, LIMIT_MIB, "MiB", peak / MIB)


def peak_bytes(contestant: Callable[[Path], Run], folder: Path, results: int) -> int:
    def work(worker: int) -> None:
        run = contestant(folder)
        for number in range(results):
            for key in (number, max(number - 1, 0)):  # The second call is a hit, so that the file has readers, too.
                run(f"{worker}:{key}", partial(os.urandom, RESULT_LEN))

    peak = 0
    with running([partial(work, worker) for worker in range(WORKERS)]) as workers:
        while any(worker.is_alive() for worker in workers):
            peak = max(peak, bytes_of_files(folder))
            time.sleep(SAMPLE_INTERVAL)
    return peak


def bytes_of_files(folder: Path) -> int:
    """The files are listed first, so that a result and the one that evicts it are rarely both counted."""
    paths = [os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names]
    blocks = 0
    for path in paths:
        with suppress(FileNotFoundError):  # The result has been evicted.
            blocks += os.stat(path).st_blocks
    return blocks * BLOCK_LEN
