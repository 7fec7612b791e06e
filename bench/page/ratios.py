"""The ratio between the costs of two contestants, which is taken within each round."""

from __future__ import annotations

import math
import statistics
from typing import NamedTuple

from bench.suite.results import Measurement

# A ratio whose name starts with one of these shows only its range, because its median does not repeat between runs.
# bench/page/agreement.py prints the names.
RANGE_ONLY = (
    "call-miss-waiting, n=10000, threads=1: onceflight scoped /",
    "eviction-large,",
    "eviction-longest,",
    "replay-one-key,",
)


class Ratio(NamedTuple):
    ours: Measurement
    other: Measurement

    @property
    def name(self) -> str:
        ours = self.ours
        return f"{ours.benchmark}, n={ours.n}, threads={ours.threads}: {ours.contestant} / {self.other.contestant}"

    @property
    def rounds(self) -> list[float]:
        """Samples with the same index are a pair, because a noisy round is discarded for all contestants."""
        pairs = zip(costs(self.ours), costs(self.other), strict=True)
        return [divide(own, other) for own, other in pairs]

    @property
    def median(self) -> float:
        return statistics.median(self.rounds)

    @property
    def shows_median(self) -> bool:
        return not self.name.startswith(RANGE_ONLY)

    @property
    def is_loss(self) -> bool:
        return min(self.rounds) > 1

    @property
    def is_tie(self) -> bool:
        return min(self.rounds) <= 1 <= max(self.rounds)


def costs(found: Measurement) -> list[float]:
    """Converts the rounds to figures for which lower is better: rates to times, and hit ratios to miss ratios."""
    if found.unit.endswith("/s"):
        return [1 / sample for sample in found.samples]
    return [100 - sample for sample in found.samples] if found.benchmark.startswith("hit-ratio") else found.samples


def divide(own: float, other: float) -> float:
    """A cost can be zero, such as that of a cache without any miss."""
    if other:
        return own / other
    return math.inf if own else 1
