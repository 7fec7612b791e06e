"""Builds and runs the benchmarks, and regenerates the benchmark page and the README's figures.

Run `python3 -m bench` in the repository's root. Without a step, it runs build, measure and page in that order.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from bench.page import generate
from bench.suite import build, parts
from bench.suite.workspace import Workspace


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m bench", description=__doc__)
    parser.add_argument("step", nargs="?", choices=["build", "measure", "page"])
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"build or measure only: {', '.join(parts.PARTS)}")
    parser.add_argument(
        "--quick",
        action="store_true",
        help="test the pipeline with unoptimised builds and one short round; writes only to target/bench/quick",
    )
    parser.add_argument("--lib-dir", type=Path, help="use the libonceflight.so and onceflight in this directory")
    parser.add_argument("--traces", type=Path, help="measure hit ratios on the *.u32 files in this directory")
    options = parser.parse_intermixed_args()
    if options.parts and options.step == "page":
        parser.error("only the steps `build` and `measure` take parts")
    if unknown := [name for name in options.parts if name not in parts.PARTS]:
        parser.error(f"unknown part {unknown[0]}; choose from {', '.join(parts.PARTS)}")

    workspace = Workspace(options.quick, options.traces)
    if options.step in (None, "build"):
        build.run(workspace, options.parts, options.lib_dir)
    if options.step == "measure" and not (workspace.python.exists() and workspace.manifest.exists()):
        parser.error(f"nothing is built; run `{workspace.command('build')}` first")
    succeeded = True
    if options.step in (None, "measure"):
        succeeded &= parts.measure(workspace, options.parts)
    if options.step in (None, "page"):
        succeeded &= generate.write_pages(workspace)
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
