#!/usr/bin/env python3
"""Compiles the Rust programs of each page in a new package, with only the dependencies and features that it names.

    scripts/check_dependencies.py [PAGE...]

check_docs.py runs the same programs, but links them to libraries that have all features, so it cannot notice that a
page omits one. This script has to compile each combination of features, which takes too long for `make test`.

A page that quotes a file of examples/ and has a `[dependencies]` block is checked with that whole file.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from check_docs import BLOCK, FILE_NAME, PAGES, ROOT, Dependencies, examples, named_dependencies

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "dependencies"

MANIFEST = """\
[workspace]

[package]
name = "reader"
edition = "2024"

"""


def programs_of(page: Path) -> list[str]:
    programs = [example.text for example in examples(page) if example.language == "rust"]
    if named_dependencies(page).manifest:
        blocks = BLOCK.findall(page.read_text(encoding="utf-8"))
        quoted = {
            name[1] for language, code in blocks if language.startswith("rust") and (name := FILE_NAME.match(code))
        }
        programs += [(ROOT / name).read_text(encoding="utf-8") for name in sorted(quoted)]
    return programs


def fault_of(programs: list[str], dependencies: Dependencies, package: Path) -> str | None:
    """Sets up the package as the page's reader would, and returns Cargo's errors."""
    manifest = MANIFEST + dependencies.manifest.replace("CLONE", str(ROOT))
    (package / "Cargo.toml").write_text(manifest, encoding="utf-8")
    # The project's lock file keeps a new release of a dependency from failing the check.
    shutil.copy(ROOT / "Cargo.lock", package)
    (package / "src/bin").mkdir(parents=True)
    for number, program in enumerate(programs, 1):
        (package / f"src/bin/program_{number}.rs").write_text(program, encoding="utf-8")
    additions = [shlex.split(command.replace("CLONE", shlex.quote(str(ROOT)))) for command in dependencies.commands]
    for command in [*additions, ["cargo", "check", "--target-dir", str(TARGET)]]:
        ran = subprocess.run([*command, "--quiet"], cwd=package, capture_output=True, text=True, check=False)
        if ran.returncode != 0:
            return f"`{shlex.join(command)}` failed\n{ran.stderr}"
    return None


def main() -> int:
    passed = 0
    failed = 0
    for page in [Path(name).resolve() for name in sys.argv[1:]] or PAGES:
        if not (programs := programs_of(page)):
            continue
        with tempfile.TemporaryDirectory() as package:
            fault = fault_of(programs, named_dependencies(page), Path(package))
        if fault is None:
            passed += 1
        else:
            failed += 1
            print(f"FAILED {page.relative_to(ROOT)}: {fault}")
    print(f"{passed} passed, {failed} failed")
    return 0 if passed and not failed else 1


if __name__ == "__main__":
    sys.exit(main())
