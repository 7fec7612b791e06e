"""Builds everything that is measured, and copies it into one directory.

Measurements use only these copies, so a later build or edit in the repository cannot change what a run measures.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from bench.suite.workspace import LANG, ROOT, TARGET, Workspace

# Maps each required program to its Debian package.
REQUIRED = {"gcc": "gcc", "g++": "g++", "readelf": "binutils", "nginx": "nginx-light", "wrk": "wrk"}
GO_PATH = Path("/usr/share/gocode")
# Uncommitted changes in these paths alter the measured code.
SOURCES = ["src", "capi", "include", "python/onceflight", "Cargo.toml", "Cargo.lock"]


def run(workspace: Workspace, lib_dir: Path | None) -> None:
    if missing := [package for program, package in REQUIRED.items() if not shutil.which(program)]:
        sys.exit(f"bench: install these packages first: {' '.join(missing)}")
    profile, cargo = ("debug", ["cargo", "build", "--locked"])
    if not workspace.quick:
        profile, cargo = "release", [*cargo, "--release"]
    if lib_dir is None:
        # These are the arguments of `make lib` and `make package`, so that Cargo reuses their results.
        execute(*cargo, "--package", "onceflight-c", "--no-default-features", "--features", "full")
        execute(*cargo, "--features", "cli", "--bin", "onceflight")
        lib_dir = TARGET / profile
    crate = ["--manifest-path", "bench/Cargo.toml", "--example", "bench", "--features", "stores"]
    execute(*cargo, *crate, "--target-dir", workspace.cargo_target)
    if not workspace.python.exists():
        execute(sys.executable, "-m", "venv", workspace.python.parents[1])
    execute(
        workspace.python, "-m", "pip", "install", "-q", "--disable-pip-version-check", "-r", "bench/requirements.txt"
    )

    built = workspace.built
    shutil.rmtree(built, ignore_errors=True)
    shutil.copytree(ROOT / "python/onceflight", built / "python/onceflight", ignore=shutil.ignore_patterns("*.pyc"))
    shutil.copy(lib_dir / "libonceflight.so", built)
    shutil.copy(lib_dir / "onceflight", built)
    shutil.copy(workspace.cargo_target / profile / "examples" / "bench", built)
    compile_native(built)
    workspace.manifest.write_text(json.dumps(describe(workspace)), encoding="utf-8")


def compile_native(built: Path) -> None:
    """Compiles each C, C++ and Go program of bench/lang."""
    if soname := re.search(r"SONAME.*\[(.+)\]", output_of("readelf", "-d", built / "libonceflight.so")):
        if not (built / soname[1]).exists():
            (built / soname[1]).symlink_to("libonceflight.so")
    flags = ["-O2", "-Wall", "-Wextra", "-Iinclude", f"-L{built}", "-lonceflight", f"-Wl,-rpath,{built}", "-lpthread"]
    for source in LANG.glob("*.c"):
        execute("gcc", "-std=c11", "-D_GNU_SOURCE", source, "-o", built / source.stem, *flags)
    for source in LANG.glob("*.cpp"):
        execute("g++", "-std=c++17", source, "-o", built / source.stem, *flags)
    if shutil.which("go") and (GO_PATH / "src/golang.org/x/sync/singleflight").is_dir():
        variables = {"GO111MODULE": "off", "GOPATH": str(GO_PATH), "GOCACHE": str(built.parent / "go-cache")}
        execute("go", "build", "-o", built / "singleflight", LANG / "singleflight.go", **variables)
    else:
        print("bench: skipping Go, which needs the packages golang-go and golang-golang-x-sync-dev", file=sys.stderr)


def describe(workspace: Workspace) -> dict[str, str]:
    """Identifies the build. Results are only combined if their `digest` is equal."""
    built = workspace.built
    digest = hashlib.sha256()
    product = [built / "libonceflight.so", built / "onceflight", *built.rglob("*.py"), *ROOT.glob("include/*.h*")]
    for path in sorted(product):
        digest.update(path.read_bytes())
    modified = " with uncommitted changes" if output_of("git", "status", "--porcelain", *SOURCES) else ""
    return {
        "digest": digest.hexdigest()[:16],
        "commit": output_of("git", "rev-parse", "--short", "HEAD") + modified,
        "rust": output_of("rustc", "--version").split()[1],
        "gcc": output_of("gcc", "-dumpfullversion"),
        "python": output_of(workspace.python, "--version").split()[1],
    }


def execute(*command: object, **variables: str) -> None:
    words = [str(word) for word in command]
    if subprocess.run(words, cwd=ROOT, env=os.environ | variables, check=False).returncode != 0:
        sys.exit(f"bench: this command failed: {' '.join(words)}")


def output_of(*command: object) -> str:
    return subprocess.check_output([str(word) for word in command], cwd=ROOT, text=True).strip()
