"""Tests the generator of the benchmark page: `python3 -m bench.page.page_test`."""

from __future__ import annotations

import unittest

from bench.page import blocks, generate
from bench.page.data import Data
from bench.page.rows import Comparison, Section
from bench.suite import results
from bench.suite.workspace import ROOT, Workspace


def data_with(times: dict[str, list[float]]) -> Data:
    """Returns results in which each benchmark has these times of onceflight, and a peer that always takes 10 ns."""
    measurements = [
        results.Measurement(benchmark, contestant, 1, 0, "ns", samples, 0, part=benchmark)
        for benchmark, ours in times.items()
        for contestant, samples in (("onceflight", ours), ("peer", [10.0] * len(ours)))
    ]
    return Data([results.Run({}, measurements)])


class Page(unittest.TestCase):
    def test_pages_show_the_recorded_figures(self) -> None:
        runs = results.read(Workspace(quick=False).data)
        for page in generate.PAGES:
            text = (ROOT / page).read_text(encoding="utf-8")
            self.assertRegex(text, generate.BLOCK)
            self.assertEqual(text, generate.fill(text, runs, set()), "run `python3 -m bench page`")

    def test_worst_loss_is_shown_and_the_others_are_counted(self) -> None:
        times: dict[str, list[float]] = {"win": [5, 5], "loss": [20, 20], "worst": [30, 30], "tie": [9, 90]}
        chosen, *others = (Comparison(name, name) for name in times)
        text = blocks.against_best_peer("Case", Section([chosen], others), data_with(times))
        self.assertEqual(
            text.splitlines()[2:],
            [
                "| win | 5.0 ns | 10 ns (peer) | 0.50 (0.50–0.50) |",
                "| worst | 30 ns | 10 ns (peer) | 3.0 (3.0–3.0) |",
                "",
                "Parts: `win worst`. Further losses: 1.",
            ],
        )

    def test_optional_row_appears_only_if_it_was_measured(self) -> None:
        row = Comparison("New", "new", is_optional=True)
        self.assertEqual(Section([row]).shown(data_with({})), [])
        self.assertEqual(Section([row]).shown(data_with({"new": [5]})), [row])


if __name__ == "__main__":
    unittest.main()
