"""Breaks the library in one place at a time, and demands that a test fails for it.

    python3 tests/mutations                         all mutations
    python3 tests/mutations store                   one suite: models, units, session, layers, http, python or store
    python3 tests/mutations lease-ignored-sqlite    one mutation
    BASE=HEAD~1 python3 tests/mutations             those whose patched file, test file or own text differs from HEAD~1

A mutation fails if a part of its patch changes nothing, if the broken library doesn't compile, or if the test passes,
doesn't end, or fails for another reason.
"""

from __future__ import annotations

import fcntl
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from broken import COPY, ROOT, TARGET, Changes, UselessError, build_alone, build_together, patch
from selection import SUITES, Mutation, select


def judge(mutation: Mutation, program: str) -> None:
    """Runs the test, which must fail."""
    suite = SUITES[mutation.suite]
    environment = os.environ | {"ONCEFLIGHT_MUTATION": mutation.name, "RUST_BACKTRACE": "0"}
    environment |= {"ONCEFLIGHT_SCHEDULES": "20000", "ONCEFLIGHT_KILLS": "40"}
    command = [program, "--exact", mutation.test]
    if mutation.suite == "http":
        command = ["python3", "tests/http/conformance", mutation.test, "--", program]
    if mutation.suite == "python":
        command = [str(TARGET / "tools/bin/pytest"), "-q", f"ffi-tests/python/{mutation.test}"]
        environment["ONCEFLIGHT_LIBRARY"] = program
    if mutation.suite == "store":
        # In a new schema: the first store there makes the function that claims, and each mutation has another.
        url = os.environ["ONCEFLIGHT_TEST_POSTGRES"]
        schema = "DROP SCHEMA IF EXISTS mutation CASCADE; CREATE SCHEMA mutation"
        subprocess.run(["psql", "-q", url, "-c", schema], stderr=subprocess.DEVNULL, check=True)
        environment["ONCEFLIGHT_TEST_POSTGRES"] = f"{url}?options=-csearch_path%3Dcontrol"
    done = subprocess.run(["timeout", "1800", *command], cwd=COPY, env=environment, capture_output=True, check=False)
    output = f"{(done.stdout + done.stderr).decode(errors='replace')}\nexit code {done.returncode}"
    if done.returncode == 0:
        raise UselessError(f"{mutation.test} passes", output)
    if not re.search(suite.fails, output, re.MULTILINE):
        raise UselessError(f"{mutation.test} doesn't come to an end", output)
    if re.search(suite.errs, output, re.MULTILINE):
        raise UselessError(f"{mutation.test} fails for another reason", output)
    print(f"ok: {mutation.name}: {mutation.test} fails", flush=True)


def main(arguments: set[str]) -> int:
    unknown = arguments - set(SUITES) - {mutation.name for mutation in select(ROOT, "")}
    if unknown:
        sys.exit(f"no such suite or mutation: {' '.join(unknown)}")
    selected = select(ROOT, os.environ.get("BASE", ""))
    selected = [mutation for mutation in selected if not arguments or arguments & {mutation.suite, mutation.name}]
    if any(mutation.suite == "store" for mutation in selected) and "ONCEFLIGHT_TEST_SERVERS" not in os.environ:
        servers = str(ROOT / "scripts/servers.sh")
        os.execv(servers, [servers, "run", sys.executable, *sys.argv])

    if selected:
        COPY.mkdir(parents=True, exist_ok=True)
        fcntl.flock(os.open(COPY.parent, os.O_RDONLY), fcntl.LOCK_EX)  # there is one copy, so another run waits
    failed: list[Mutation] = []

    @contextmanager
    def reported(mutation: Mutation) -> Iterator[None]:
        try:
            yield
        except UselessError as error:
            failed.append(mutation)
            print(f"FAILED: {mutation.name}: {error.args[0]}", *error.args[1].splitlines()[-15:], sep="\n")

    changes: Changes = {}
    for mutation in selected:
        with reported(mutation):
            changes[mutation] = patch(mutation)
    programs = build_together(changes) if changes else {}
    for mutation in sorted(changes, key=lambda it: it not in programs):
        with reported(mutation):
            judge(mutation, programs.get(mutation) or build_alone(mutation, changes[mutation]))
    print(f"{len(selected) - len(failed)} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(set(sys.argv[1:])))
