"""A regression check on the cost of `Table.run` in Python relative to the fastest package. See bench/lang/run.sh."""

from __future__ import annotations

import statistics
import sys

from bench.suite.languages import python_cycles
from bench.suite.rounds import run_round
from bench.suite.workspace import LANG

RECORDED = LANG / "ratio.txt"
CALLS = 200_000
ROUNDS = 9
# The factor by which the ratio may exceed the recorded one.
TOLERANCE = 1.15
# Machine noise spoils some attempts, whereas a slower library fails all of them.
ATTEMPTS = 3


def ratio(calls: int, count: int) -> float:
    """Returns the median ratio within the rounds, for the package that makes it largest."""
    contestants = python_cycles(calls)
    packages = [name for name in contestants if name != "pure" and not name.startswith("onceflight")]
    compared = {name: contestants[name] for name in ["onceflight", *packages]}
    rounds = [run_round(compared, number) for number in range(count)]
    return max(statistics.median(it["onceflight"][0] / it[name][0] for it in rounds) for name in packages)


def main(flags: list[str]) -> None:
    size = (CALLS // 10, 3) if "--quick" in flags else (CALLS, ROUNDS)
    if "--record" in flags:
        RECORDED.write_text(f"{ratio(*size):.2f}\n", encoding="utf-8")
        return
    limit = TOLERANCE * float(RECORDED.read_text(encoding="utf-8"))
    for _ in range(ATTEMPTS):
        measured = ratio(*size)
        print(f"Table.run / fastest package: {measured:.3f} (limit {limit:.3f})", flush=True)
        if measured <= limit:
            return
    sys.exit("Table.run has become slower relative to the fastest package")


if __name__ == "__main__":
    main(sys.argv[1:])
