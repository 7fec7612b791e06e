"""Interleaved rounds for the benchmarks that Python drives. The rules are those of bench/src/rounds.rs."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from bench.suite.machine import NoiseMonitor
from bench.suite.results import Measurement
from bench.suite.workspace import Workspace

ROUNDS = 5
MIN_QUIET_ROUNDS = 3
MAX_ROUNDS_FACTOR = 3
NOISE_THRESHOLD = 0.03

# Runs once, and returns one value for each figure of the benchmark.
Contestant = Callable[[], Sequence[float]]
Round = dict[str, Sequence[float]]


def program(*command: object) -> Contestant:
    """Returns a contestant that runs a program, which prints its figures."""
    words = [str(word) for word in command]
    return lambda: [float(word) for word in subprocess.check_output(words, text=True).split()]


def run_round(contestants: Mapping[str, Contestant], number: int) -> Round:
    """Runs each contestant once. The order rotates with the round's number."""
    names = list(contestants)
    first = number % len(names)
    return {name: contestants[name]() for name in names[first:] + names[:first]}


class Recorder:
    """Runs comparisons and appends their results to a part's file."""

    def __init__(self, workspace: Workspace, path: Path) -> None:
        self.workspace = workspace
        self._path = path

    def scaled(self, count: int) -> int:
        """Reduces a number of iterations for a quick run."""
        return max(1, count // 20) if self.workspace.quick else count

    def compare(
        self, units: Mapping[str, str], contestants: Mapping[str, Contestant], threads: int = 1, n: int = 0
    ) -> None:
        """`units` maps the name of each figure to its unit, in the order in which contestants return them."""
        used, taken = self._quiet_rounds(contestants)
        for figure, (benchmark, unit) in enumerate(units.items()):
            print(f"\n{benchmark}, {unit}, threads: {threads} ({len(used)} of {taken} rounds)")
            for name in contestants:
                samples = [values[name][figure] for values in used]
                self._write(Measurement(benchmark, name, threads, n, unit, samples, taken - len(used)))

    def record_count(self, benchmark: str, contestant: str, n: int, unit: str, value: float) -> None:
        """Records a figure that hardly depends on machine load, and so needs no rounds."""
        print(f"\n{benchmark}, {unit}")
        self._write(Measurement(benchmark, contestant, 1, n, unit, [value], 0))

    def _write(self, result: Measurement) -> None:
        value = f"{result.median:.2f}" if result.samples else "too noisy"
        print(f"  {result.contestant:40}{value:>14}", flush=True)
        with self._path.open("a", encoding="utf-8") as file:
            file.write(result.to_json() + "\n")

    def _quiet_rounds(self, contestants: Mapping[str, Contestant]) -> tuple[list[Round], int]:
        """Returns the quiet rounds, or none if there are too few, and the number of rounds that were run."""
        if self.workspace.quick:
            return [run_round(contestants, 0)], 1
        quiet: list[Round] = []
        taken = 0
        while len(quiet) < ROUNDS and taken < ROUNDS * MAX_ROUNDS_FACTOR:
            monitor = NoiseMonitor()
            values = run_round(contestants, taken)
            taken += 1
            if monitor.noise() <= NOISE_THRESHOLD:
                quiet.append(values)
        return (quiet if len(quiet) >= MIN_QUIET_ROUNDS else []), taken
