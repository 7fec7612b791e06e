"""Builds everything that is measured, and copies it into one directory.

A later build or edit of the product therefore cannot change what a run measures. The Python benchmarks are not copied.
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

from bench.suite import footprint
from bench.suite.parts import PARTS
from bench.suite.workspace import LANG, ROOT, TARGET, Workspace

# These map each required program to its Debian package.
C_TOOLS = {"gcc": "gcc", "readelf": "binutils"}
COMPILERS = C_TOOLS | {"g++": "g++"}
WRK = {"wrk": "wrk"}
HTTP_TOOLS = {"nginx": "nginx-light"} | WRK
TOOLS = {
    "followers": COMPILERS | WRK,
    "native": COMPILERS,
    "tier": C_TOOLS,
    "proxy": HTTP_TOOLS,
    "throughput": HTTP_TOOLS,
}
C_COMPILER = ["gcc", "-std=c11", "-D_GNU_SOURCE"]
C_FLAGS = ["-O2", "-Wall", "-Wextra"]
C_PACKAGE = ["--config", "packaging/libraries.toml", "--package", "onceflight-c", "--no-default-features"]
ASIO_HEADER = Path("/usr/include/asio.hpp")
GO_PATH = Path("/usr/share/gocode")
PROGRAMS = ["libonceflight.so", "onceflight", "bench", "followers", "throughput"]
# Uncommitted changes in these paths alter the measured code.
SOURCES = ["src", "capi", "include", "python/onceflight", "Cargo.toml", "Cargo.lock"]


def run(workspace: Workspace, names: list[str], lib_dir: Path | None) -> None:
    """Builds what the named parts need, or what all parts need."""
    names = names or list(PARTS)
    rust_parts = [PARTS[name] for name in names if PARTS[name].rust]
    product_parts = {name for name in names if not PARTS[name].rust and name != "footprint"}
    # The stores take most of the library's build time.
    omits_stores = product_parts == {"followers"} and lib_dir is None
    required = {program: package for name in names for program, package in TOOLS.get(name, {}).items()}
    missing = [package for program, package in required.items() if not shutil.which(program)]
    if "g++" in required and not ASIO_HEADER.exists():
        missing.append("libasio-dev")
    if missing:
        sys.exit(f"bench: install these packages first: {' '.join(missing)}")
    profile, cargo = ("debug", ["cargo", "build", "--locked"])
    if not workspace.quick:
        profile, cargo = "release", [*cargo, "--release"]
    if not workspace.python.exists():
        execute(sys.executable, "-m", "venv", workspace.python.parents[1])
    execute(
        workspace.python, "-m", "pip", "install", "-q", "--disable-pip-version-check", "-r", "bench/requirements.txt"
    )

    built = workspace.built
    shutil.rmtree(built, ignore_errors=True)
    built.mkdir(parents=True)
    examples = (["bench"] if rust_parts else []) + [name for name in ("followers", "throughput") if name in names]
    # All examples get the same features, so that Cargo compiles the library only once.
    features = ["--features", "stores"] if any(part.needs_servers for part in rust_parts) else []
    if "throughput" in names:
        features += ["--features", "throughput"]
    for example in examples:
        crate = ["--manifest-path", "bench/Cargo.toml", "--example", example, *features]
        execute(*cargo, *crate, "--target-dir", workspace.cargo_target)
        shutil.copy(workspace.cargo_target / profile / "examples" / example, built)
    if omits_stores:
        execute(*cargo, *C_PACKAGE, "--features", "http", "--target-dir", workspace.cargo_target / "without-stores")
        lib_dir = workspace.cargo_target / "without-stores" / profile
    if product_parts:
        # These are the arguments of `make lib` and `make package`, so that Cargo reuses their results.
        if lib_dir is None:
            execute(*cargo, *C_PACKAGE, "--features", "full")
        shutil.copy((lib_dir or TARGET / profile) / "libonceflight.so", built)
        if product_parts & {"job", "proxy", "throughput", "overload"}:
            if lib_dir is None:
                execute(*cargo, "--features", "cli", "--bin", "onceflight")
            shutil.copy((lib_dir or TARGET / profile) / "onceflight", built)
        shutil.copytree(ROOT / "python/onceflight", built / "python/onceflight", ignore=shutil.ignore_patterns("*.pyc"))
    if "followers" in names:
        execute("g++", "-std=c++20", LANG / "followers/callers.cpp", "-o", built / "callers", *native_flags(built))
    if product_parts & {"payments", "throughput", "overload"}:
        execute(*C_COMPILER, *C_FLAGS, ROOT / "bench/suite/relay.c", "-o", built / "relay")
    if "tier" in names:
        execute(*C_COMPILER, ROOT / "bench/shared_cache/hit.c", "-o", built / "hit", *native_flags(built))
    if "native" in names:
        compile_native(built)
    if "footprint" in names:
        footprint.prepare(built)
    workspace.manifest.write_text(
        json.dumps(describe(workspace, omits_stores) | {"parts": " ".join(names)}), encoding="utf-8"
    )


def native_flags(built: Path) -> list[str]:
    """Makes the copied library available under its soname, and returns the flags that compile a program with it."""
    if soname := re.search(r"SONAME.*\[(.+)\]", output_of("readelf", "-d", built / "libonceflight.so")):
        if not (built / soname[1]).exists():
            (built / soname[1]).symlink_to("libonceflight.so")
    return [*C_FLAGS, "-Iinclude", f"-L{built}", "-lonceflight", f"-Wl,-rpath,{built}", "-lpthread"]


def compile_native(built: Path) -> None:
    """Compiles each C, C++ and Go program of bench/lang."""
    flags = native_flags(built)
    for source in LANG.glob("*.c"):
        execute(*C_COMPILER, source, "-o", built / source.stem, *flags)
    for source in LANG.glob("*.cpp"):
        standard = "c++20" if source.stem == "asio" else "c++17"
        execute("g++", f"-std={standard}", source, "-o", built / source.stem, *flags)
    if shutil.which("go") and (GO_PATH / "src/golang.org/x/sync/singleflight").is_dir():
        variables = {"GO111MODULE": "off", "GOPATH": str(GO_PATH), "GOCACHE": str(built.parent / "go-cache")}
        execute("go", "build", "-o", built / "singleflight", LANG / "singleflight.go", **variables)
    else:
        print("bench: skipping Go, which needs the packages golang-go and golang-golang-x-sync-dev", file=sys.stderr)


def describe(workspace: Workspace, omits_stores: bool) -> dict[str, str]:
    """Identifies the build. The results of a part are only combined if their `digest` is equal."""
    built = workspace.built
    digest = hashlib.sha256()
    programs = [built / name for name in PROGRAMS if (built / name).exists()]
    for path in sorted([*programs, *built.rglob("*.py"), *built.rglob("*.rs"), *ROOT.glob("include/*.h*")]):
        digest.update(path.read_bytes())
    modified = " with uncommitted changes" if output_of("git", "status", "--porcelain", *SOURCES) else ""
    features = " (C library with `FEATURES=http`)" if omits_stores else ""
    return {
        "digest": digest.hexdigest()[:16],
        "commit": output_of("git", "rev-parse", "--short", "HEAD") + modified + features,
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
