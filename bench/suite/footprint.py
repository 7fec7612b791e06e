"""Measures the bytes and the compile time that a table adds to a Rust program, bench/lang/footprint.rs."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from bench.suite.rounds import Recorder
from bench.suite.workspace import LANG, ROOT, Workspace

LIBRARIES = ["onceflight", "moka", "quick_cache"]
FURTHER_TYPES = 2  # The program's feature `further-types` adds this many.
ONE_UNIT = "--config=profile.release.package.footprint.codegen-units=1"
# The program is not part of bench/Cargo.toml, because it needs Cargo's default profile and the default features.
MANIFEST = """
[package]
name = "footprint"
edition = "2024"

[workspace]

[features]
baseline = []
further-types = []

[dependencies]
onceflight = { path = "../checkout", optional = true }
moka = { version = "0.12", features = ["sync"], optional = true }
quick_cache = { version = "1", optional = true }

[profile.release]
strip = true
"""


class Cost(NamedTuple):
    size: float
    seconds: float

    def minus(self, other: Cost) -> Cost:
        return Cost(self.size - other.size, self.seconds - other.seconds)


def prepare(built: Path) -> None:
    """Copies the checkout and the program, and downloads the peers in the versions of the other benchmarks."""
    listing = subprocess.check_output(["git", "ls-files", "-z", "-co", "--exclude-standard"], cwd=ROOT, text=True)
    for name in listing.split("\0"):
        if (ROOT / name).is_file():
            copy = built / "checkout" / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, copy)
    package = built / "footprint"
    (package / "src").mkdir(parents=True)
    (package / "Cargo.toml").write_text(MANIFEST, encoding="utf-8")
    shutil.copy(LANG / "footprint.rs", package / "src/main.rs")
    shutil.copy(ROOT / "bench/Cargo.lock", package)
    subprocess.run(["cargo", "fetch", "--quiet"], cwd=package, check=True)


def measure(recorder: Recorder) -> None:
    baseline = costs(recorder.workspace, "baseline")
    for library in LIBRARIES:
        for step, cost in costs(recorder.workspace, library).items():
            added = cost.minus(baseline[step])
            recorder.record_count(f"build-{step}-time", library, 0, "s", added.seconds)
            if step in ("first", "further"):
                recorder.record_count(f"build-{step}-size", library, 0, "kB", added.size / 1000)


def costs(workspace: Workspace, library: str) -> dict[str, Cost]:
    """Returns the cost of a clean build, of compiling only the program, and of each further type in it."""
    with tempfile.TemporaryDirectory(dir=workspace.directory) as target:
        clean = build(workspace, target, library)
        (workspace.built / "footprint/src/main.rs").touch()
        first, further = type_costs(workspace, target, library)
        _, in_one_unit = type_costs(workspace, target, library, ONE_UNIT)
    return {"clean": clean, "first": first, "further": further, "further-one-unit": in_one_unit}


def type_costs(workspace: Workspace, target: str, library: str, *options: str) -> tuple[Cost, Cost]:
    """Returns the cost of compiling the program with one type, and that of each further type."""
    first = build(workspace, target, library, *options)
    further = build(workspace, target, f"{library},further-types", *options).minus(first)
    return first, Cost(further.size / FURTHER_TYPES, further.seconds / FURTHER_TYPES)


def build(workspace: Workspace, target: str, features: str, *options: str) -> Cost:
    """Builds and runs the program. Returns its size and the CPU time of the build."""
    profile = [] if workspace.quick else ["--release"]
    command = ["cargo", "build", "--frozen", *profile, *options, "--features", features, "--target-dir", target]
    environment = os.environ | {"RUSTC_WRAPPER": "", "CARGO_INCREMENTAL": "0"}  # A cache would hide the time.
    start = cpu_seconds_of_children()
    subprocess.run(command, cwd=workspace.built / "footprint", env=environment, check=True)
    seconds = cpu_seconds_of_children() - start
    program = Path(target, "debug" if workspace.quick else "release", "footprint")
    subprocess.run([program], check=True)
    return Cost(program.stat().st_size, seconds)


def cpu_seconds_of_children() -> float:
    times = os.times()
    return times.children_user + times.children_system
