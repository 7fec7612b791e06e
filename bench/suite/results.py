"""The raw data: one JSON line for each measurement, after a line that describes its machine and its build."""

from __future__ import annotations

import json
import statistics
from collections.abc import Sequence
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


class Run(NamedTuple):
    """The measurements of one build on one machine."""

    description: dict[str, str]
    measurements: list[Measurement]

    @property
    def parts(self) -> list[str]:
        return list(dict.fromkeys(found.part for found in self.measurements))


def replace_parts(earlier: Sequence[Run], latest: Run) -> list[Run]:
    """Returns the earlier runs without the parts that `latest` has measured, followed by `latest`."""
    replaced = latest.parts
    remaining = [
        run._replace(measurements=[found for found in run.measurements if found.part not in replaced])
        for run in earlier
    ]
    return [run for run in [*remaining, latest] if run.measurements]


def write(path: Path, runs: Sequence[Run]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    lines = []
    for run in runs:
        lines += [json.dumps(run.description), *(found.to_json() for found in run.measurements)]
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")


def read(path: Path) -> list[Run]:
    runs: list[Run] = []
    for line in path.read_text(encoding="utf-8").splitlines() if path.exists() else []:
        fields = json.loads(line)
        if "digest" in fields:
            runs.append(Run(fields, []))
        else:
            runs[-1].measurements.append(Measurement(**fields))
    return runs
