"""Compares the ratios that the page shows for one run with a second run: python3 -m bench.page.agreement FIRST SECOND.

Both arguments are copies of figures.jsonl. Each ratio keeps the peer that it has in the first run.
"""

from __future__ import annotations

import math
import sys
from pathlib import Path

from bench.page import blocks
from bench.page.data import Data
from bench.page.ratios import Ratio
from bench.suite import results

# Two ratios agree if the larger exceeds the smaller by at most this fraction.
TOLERANCE = 0.15


def main(first: Path, second: Path) -> None:
    repeated = Data(results.read(second))
    differences = []
    for ratio in published_ratios(first):
        medians = (ratio.median, median_in(repeated, ratio))
        differences.append((max(medians) / min(medians) - 1, *medians, ratio.name))
    if not differences:
        sys.exit(f"bench: {first} lacks ratios; pass the figures of a complete run")
    for difference, before, after, name in sorted(differences):
        print(f"{difference:7.1%}{before:9.3g}{after:9.3g}  {name}")
    agreeing = sum(difference <= TOLERANCE for difference, *_ in differences)
    print(f"{agreeing} of {len(differences)} ratios agree within {TOLERANCE:.0%}.")


def published_ratios(path: Path) -> list[Ratio]:
    """Returns each ratio once whose median appears on the page. Counts have one round, and would always agree."""
    data = Data(results.read(path))
    for block in blocks.BLOCKS.values():
        block(data)
    return [ratio for ratio in data.ratios.values() if ratio.shows_median and len(ratio.rounds) > 1]


def median_in(data: Data, ratio: Ratio) -> float:
    """Returns infinity if the ratio was not measured, so that it never agrees."""
    ours, other = (data.one(found.benchmark, found.contestant, found.threads, found.n) for found in ratio)
    return Ratio(ours, other).median if ours and other else math.inf


if __name__ == "__main__":
    paths = [Path(argument) for argument in sys.argv[1:]]
    if len(paths) != 2 or not all(path.is_file() for path in paths):
        sys.exit(__doc__)
    main(*paths)
