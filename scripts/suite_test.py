"""Tests how suite.py handles a failed step, and that suites.py orders each step after its prerequisites."""

import contextlib
import io
import tempfile
import unittest
from pathlib import Path

from suite import Result, report, run_lane
from suites import SUITES, Step, after


class Prerequisites(unittest.TestCase):
    def test_failed_build_skips_only_its_dependents_and_ends_the_report(self) -> None:
        lane = [
            Step("build", "echo 'error[E0425]: the cause'; seq 100; false"),
            Step("tools", "true"),
            *after("build", Step("tests", "false")),
            *after("tools", Step("lint", "true")),
        ]
        results: list[Result] = []
        with tempfile.TemporaryDirectory() as logs, contextlib.redirect_stdout(io.StringIO()) as output:
            run_lane(lane, Path(logs), results)
            self.assertFalse(report(results))
        last_lines = output.getvalue().splitlines()[-5:]
        self.assertEqual(last_lines[:2], ["build failed", "error[E0425]: the cause"])
        self.assertEqual(last_lines[-1], "2 passed, 1 failed, 1 skipped")

    def test_prerequisites_finish_before_their_dependents_start(self) -> None:
        for suite, stages in SUITES.items():
            earlier_stages: set[str] = set()
            for stage in stages:
                for lane in stage:
                    finished = set(earlier_stages)
                    for step in lane:
                        self.assertLessEqual(set(step.prerequisites), finished, f"{step.name} in {suite}")
                        finished.add(step.name)
                earlier_stages.update(step.name for lane in stage for step in lane)


if __name__ == "__main__":
    unittest.main()
