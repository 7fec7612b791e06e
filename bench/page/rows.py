"""A row compares onceflight with its best peer, and a section decides which of its rows the page shows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from bench.page.data import Data
from bench.page.ratios import Ratio
from bench.suite.results import Measurement

# These contestants are only a reference, and not an alternative to onceflight.
BASELINES = {"no deduplication"}


class Comparison(NamedTuple):
    template: str  # the row's label, in which {n} stands for the parameter
    benchmark: str
    ours: str = "onceflight"
    peers: tuple[str, ...] = ()  # empty for all peers of the benchmark
    threads: int | None = None
    n: int | None = None  # None for the largest that was measured
    is_optional: bool = False  # whether the page omits the row if it was not run

    def exists(self, data: Data) -> bool:
        return not self.is_optional or data.has(self.benchmark, n=self.n)

    def label(self, data: Data) -> str:
        return self.template.format(n=f"{self.n or data.largest_n(self.benchmark, self.threads):,}")

    def measurements(self, data: Data) -> tuple[Measurement | None, Measurement | None]:
        """Returns the result of onceflight, and that of the best peer in the same rounds."""
        ours = data.one(self.benchmark, self.ours, self.threads, self.n)
        if ours is None:
            return None, None
        contestants = data.select(self.benchmark, None, ours.threads, ours.n)
        peers = (found for found in contestants if self._is_peer(found.contestant))
        return ours, max(peers, key=lambda peer: Ratio(ours, peer).median, default=None)

    def loss(self, data: Data) -> float | None:
        """Returns the median ratio if the best peer is better in every round."""
        ours, peer = self.measurements(data)
        if ours is None or peer is None:
            return None
        ratio = Ratio(ours, peer)
        return ratio.median if ratio.is_loss else None

    def _is_peer(self, name: str) -> bool:
        return name in self.peers if self.peers else not name.startswith("onceflight") and name not in BASELINES


class Section(NamedTuple):
    chosen: Sequence[Comparison]
    others: Sequence[Comparison] = ()

    def rows(self, data: Data) -> list[Comparison]:
        return [row for row in [*self.chosen, *self.others] if row.exists(data)]

    def losses(self, data: Data) -> dict[Comparison, float]:
        uncited = Data(data.runs)  # The page cites the parts of only those rows that it shows.
        return {row: loss for row in self.rows(data) if (loss := row.loss(uncited))}

    def shown(self, data: Data) -> list[Comparison]:
        """Returns the chosen rows and the worst loss, so that no choice of rows can hide it."""
        losses = self.losses(data)
        worst = max(losses, key=losses.__getitem__, default=None)
        return [row for row in self.rows(data) if row in self.chosen or row == worst]
