"""The locations of the benchmarks' builds, results and generated pages."""

from __future__ import annotations

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LANG = ROOT / "bench" / "lang"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


class Workspace:
    """A quick run has directories of its own, so that its meaningless figures never reach the manual."""

    def __init__(self, quick: bool, traces: Path | None = None) -> None:
        self.quick = quick
        self.traces = traces.resolve() if traces else None
        self.flags = ["--quick"] if quick else []
        self.cargo_target = TARGET / "bench"
        self.python = self.cargo_target / "venv" / "bin" / "python"
        self.directory = self.cargo_target / ("quick" if quick else "full")
        self.built = self.directory / "built"
        self.manifest = self.built / "manifest.json"
        self.all_comparisons = self.directory / "comparisons.md"
        self.output = self.directory if quick else ROOT
        self.data = self.output / "bench" / "figures.jsonl"

    def command(self, *words: str) -> str:
        """Returns the command line that a user types to run a step."""
        return " ".join(["python3 -m bench", *words, *self.flags])
