"""The raw data: one JSON line for each measurement, after one line that describes the machine and the build."""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple


class Measurement(NamedTuple):
    """One contestant's result. The Rust benchmarks write the same fields."""

    benchmark: str
    contestant: str
    threads: int
    n: int  # the benchmark's parameter, such as the number of keys or callers
    unit: str
    samples: list[float]  # one for each quiet round; empty if too few rounds were quiet
    discarded: int  # the number of rounds that were left out
    part: str = ""

    @property
    def median(self) -> float:
        return statistics.median(self.samples)

    def to_json(self) -> str:
        return json.dumps(self._asdict() | {"samples": [float(f"{sample:.5g}") for sample in self.samples]})


def read_part(path: Path) -> list[Measurement]:
    """Reads a part's results, to which each rerun appends.

    The latest result of a measurement replaces earlier ones, unless it was too noisy. All contestants of a measurement
    share their rounds, so they always come from the same attempt.
    """
    latest: dict[tuple[str, str, int, int], Measurement] = {}
    for line in path.read_text(encoding="utf-8").splitlines() if path.exists() else []:
        found = Measurement(**json.loads(line))._replace(part=path.stem)
        key = (found.benchmark, found.contestant, found.threads, found.n)
        if found.samples or key not in latest:
            latest[key] = found
    return list(latest.values())


def write(path: Path, run: dict[str, str], measurements: Iterable[Measurement]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    lines = [json.dumps(run), *(measurement.to_json() for measurement in measurements)]
    path.write_text("\n".join(lines) + "\n", encoding="utf-8")


def read(path: Path) -> tuple[dict[str, str], list[Measurement]]:
    run, *lines = (json.loads(line) for line in path.read_text(encoding="utf-8").splitlines())
    return run, [Measurement(**line) for line in lines]
