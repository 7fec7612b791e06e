"""Tests which figures the step `measure` keeps and replaces: `python3 -m bench.suite.parts_test`."""

from __future__ import annotations

import io
import json
import tempfile
import unittest
from contextlib import redirect_stdout
from pathlib import Path
from unittest import mock

from bench.suite import parts, results
from bench.suite.workspace import Workspace

PARTS = {name: parts.PARTS[name] for name in ("calls", "proxy")}


class Measure(unittest.TestCase):
    def setUp(self) -> None:
        target = tempfile.TemporaryDirectory()
        self.addCleanup(target.cleanup)
        with mock.patch("bench.suite.workspace.TARGET", Path(target.name)):
            self.workspace = Workspace(quick=True)
        self.workspace.built.mkdir(parents=True)
        self.build("old")

    def build(self, digest: str) -> None:
        self.workspace.manifest.write_text(json.dumps({"digest": digest, "parts": " ".join(PARTS)}))

    def measure(self, *names: str, samples: list[float], failing: str | None = None) -> bool:
        """Runs the step with parts that record `samples`, except for the part `failing`."""

        def run_part(workspace: Workspace, name: str, path: Path, timeout: float) -> str | None:
            if name == failing:
                return "failed"
            result = results.Measurement(name, "onceflight", threads=1, n=1, unit="ns", samples=samples, discarded=0)
            with path.open("a") as output:
                print(result.to_json(), file=output)
            return None

        with mock.patch.multiple(parts, PARTS=PARTS, run_part=run_part), redirect_stdout(io.StringIO()):
            return parts.measure(self.workspace, list(names))

    def figures(self) -> list[tuple[str, str, list[float]]]:
        """Returns the part, the build and the samples of each measurement in the raw data."""
        runs = results.read(self.workspace.data)
        return [(found.part, run.description["digest"], found.samples) for run in runs for found in run.measurements]

    def test_other_parts_keep_their_figures_and_build(self) -> None:
        self.measure(samples=[1])
        self.build("new")
        self.assertTrue(self.measure("proxy", samples=[2]))
        self.assertEqual(self.figures(), [("calls", "old", [1]), ("proxy", "new", [2])])

    def test_other_parts_keep_a_restored_run(self) -> None:
        self.measure(samples=[1])
        first_run = self.workspace.data.read_bytes()
        self.measure(samples=[2])
        self.workspace.data.write_bytes(first_run)
        self.measure("proxy", samples=[3])
        self.assertEqual(self.figures(), [("calls", "old", [1]), ("proxy", "old", [3])])

    def test_noisy_part_keeps_the_quiet_figure_of_its_build(self) -> None:
        self.measure("proxy", samples=[1])
        self.measure("proxy", samples=[])
        self.assertEqual(self.figures(), [("proxy", "old", [1])])

    def test_full_run_keeps_no_figure_for_a_failed_part(self) -> None:
        self.measure(samples=[1])
        self.assertFalse(self.measure(samples=[2], failing="calls"))
        self.assertEqual(self.figures(), [("proxy", "old", [2])])


if __name__ == "__main__":
    unittest.main()
