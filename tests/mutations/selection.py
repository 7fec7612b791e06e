"""Lists the mutations of each suite, and selects those that a change affects.

The shell script of a suite lists its mutations by calls of `mutation NAME TARGET TEST FILE PERL [FILE PERL]...`.
"""

from __future__ import annotations

import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

SERVER_FAILURE = "^the server script failed"
BROKEN_MODULE = r"\b(Syntax|Indentation|Import|ModuleNotFound|Name|UnboundLocal)Error: \w"
# A failed model of loom usually aborts before the test harness reports it. This matches an assertion, a hang or a race.
LOOM_FAILURE = r"panicked at tests/|^deadlock; threads|^Causality violation"


@dataclass(frozen=True)
class Suite:
    build: str = "test --no-run --all-features --test"  # The cargo command that builds a target.
    fails: str = "^test result: FAILED"  # This matches the output of a failed test.
    errs: str = SERVER_FAILURE  # This matches a failure that is unrelated to the mutation's guarantee.
    # Cargo would confuse these packages of the copy with the originals, because they have the same relative paths.
    packages: tuple[str, ...] = ("onceflight", "test-support")
    workspace: str = ""  # The directory of the tests' own Cargo workspace, if they have one.


SUITES = {
    "models": Suite(
        "test --no-run --test", r"failing schedule", packages=("onceflight-models",), workspace="tests/shuttle"
    ),
    "loom": Suite(
        "test --no-run --test",
        LOOM_FAILURE,
        packages=("onceflight-loom-models", "shuttle-api-for-loom"),
        workspace="tests/loom",
    ),
    "units": Suite("test --no-run --all-features --lib --package"),
    "command": Suite("test --no-run --all-features --bin"),
    "table": Suite(),
    "session": Suite(),
    "layers": Suite(),
    "connections": Suite(),
    "overload": Suite(),
    "http": Suite("build --all-features --example", r"^FAILED \("),
    "python": Suite("build --all-features --package", r"^\d+ failed"),
    "package": Suite("build --all-features --package", r"^\d+ failed", BROKEN_MODULE),
    # A mutated statement may no longer run at all, and then a call that should succeed returns a Store error.
    "store": Suite(errs=SERVER_FAILURE + r"|^[^{]*: Error \{ kind: Store,"),
}


@dataclass(frozen=True)
class Mutation:
    suite: str
    name: str
    target: str
    test: str
    patches: tuple[tuple[str, str], ...]  # Each pair is a file and its Perl substitutions.

    @property
    def test_function(self) -> str:
        """The test's name without its module, its class, or pytest's parameters."""
        return self.test.partition("[")[0].rpartition("::")[2]


def listed(script: str, text: str) -> list[Mutation]:
    shell = ["bash", "-c", 'mutation() { printf "%s\\0" "$@" ""; }; . /dev/stdin']
    calls = subprocess.run(shell, input=text, capture_output=True, text=True, check=False).stdout
    mutations = []
    for call in calls.split("\0\0")[:-1]:
        name, target, test, *patches = call.split("\0")
        mutations.append(Mutation(Path(script).stem, name, target, test, tuple(zip(patches[::2], patches[1::2]))))
    return mutations


def git(root: Path, *arguments: str) -> list[str]:
    """Runs git, and returns the lines of its output."""
    done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=False)
    return done.stdout.splitlines() if done.returncode == 0 else sys.exit(done.stderr)


def select(root: Path, base: str) -> list[Mutation]:
    """Returns the mutations whose text, patched file or test file has changed since `base`, or all if it is empty."""
    scripts = [f"tests/mutations/{suite}.sh" for suite in SUITES]
    mutations = [it for script in scripts for it in listed(script, (root / script).read_text())]
    if not base:
        return mutations
    changed = git(root, "diff", "--name-only", "--no-renames", base)
    changed += git(root, "ls-files", "--others", "--exclude-standard")
    sources = [root / file for file in changed if file.endswith((".py", ".rs"))]
    tests = "\n".join(source.read_text() for source in sources if source.exists())
    old = [file for file in git(root, "ls-tree", "--name-only", base, "tests/mutations/") if file.endswith(".sh")]
    before = {it for script in old for it in listed(script, "\n".join(git(root, "show", f"{base}:{script}")))}
    return [
        it
        for it in mutations
        if it not in before
        or any(file in changed for file, _ in it.patches)
        or re.search(rf"\b(fn|def) {it.test_function}", tests)
    ]
