"""Runs the mutation tests. Each removes one guarantee from the library, and requires a named test to fail.

    python3 tests/mutations                         all mutations
    python3 tests/mutations store                   one suite, named after its script in this directory
    python3 tests/mutations lease-ignored-sqlite    one mutation
    BASE=HEAD~1 python3 tests/mutations             those whose patched file, test file or own text differs from HEAD~1

A mutation test fails if part of its patch changes nothing, if the mutated library doesn't compile, or if the named test
is missing, is skipped, passes, hangs, or fails for an unrelated reason.
"""

from __future__ import annotations

import fcntl
import os
import re
import subprocess
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from mutants import COPY, ROOT, TOOLS, Changes, MutationError, build_alone, build_together, patch, working_directory
from selection import SUITES, Mutation, select

# Many mutations make a test wait until its timeout, so more tests run at once than there are cores.
CONCURRENCY = 8


def check(mutation: Mutation, files: dict[str, str], program: str) -> None:
    """Runs the test, which must fail."""
    suite = SUITES[mutation.suite]
    environment = os.environ | {"ONCEFLIGHT_MUTATION": mutation.name, "RUST_BACKTRACE": "0"}
    environment |= {"ONCEFLIGHT_SCHEDULES": "20000", "ONCEFLIGHT_KILLS": "40"}
    command = [program, "--exact", mutation.test]
    if mutation.suite == "http":
        command = ["python3", "tests/http/conformance", mutation.test, "--", program]
    if mutation.suite in {"python", "package"}:
        command = [str(TOOLS / "pytest"), "-q", f"ffi-tests/python/{mutation.test}"]
        environment["ONCEFLIGHT_LIBRARY"] = program
    if mutation.suite == "store":
        # Each mutation gets a new schema, because the first store to open creates the claim function there.
        url = os.environ["ONCEFLIGHT_TEST_POSTGRES"]
        schema = f"mutation_{uuid.uuid4().hex}"
        subprocess.run(["psql", "-q", url, "-c", f"CREATE SCHEMA {schema}"], stderr=subprocess.DEVNULL, check=True)
        environment["ONCEFLIGHT_TEST_POSTGRES"] = f"{url}?options=-csearch_path%3D{schema}"
    command = ["timeout", "1800", *command]
    with working_directory(files) as directory:
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, check=False)
    output = f"{(done.stdout + done.stderr).decode(errors='replace')}\nexit code {done.returncode}"
    if done.returncode == 0:
        raise MutationError(f"{mutation.test} passes or is skipped", output)
    if not re.search(suite.fails, output, re.MULTILINE):
        raise MutationError(f"{mutation.test} doesn't start or doesn't finish", output)
    if re.search(suite.errs, output, re.MULTILINE):
        raise MutationError(f"{mutation.test} fails for another reason", output)
    print(f"ok: {mutation.name}: {mutation.test} fails", flush=True)


def main(arguments: set[str]) -> int:
    unknown = arguments - set(SUITES) - {mutation.name for mutation in select(ROOT, "")}
    if unknown:
        sys.exit(f"no such suite or mutation: {' '.join(unknown)}")
    selected = select(ROOT, os.environ.get("BASE", ""))
    selected = [mutation for mutation in selected if not arguments or arguments & {mutation.suite, mutation.name}]
    needs_servers = any(mutation.suite in {"store", "connections"} for mutation in selected)
    if needs_servers and "ONCEFLIGHT_TEST_SERVERS" not in os.environ:
        servers = str(ROOT / "scripts/servers.sh")
        os.execv(servers, [servers, "run", sys.executable, *sys.argv])

    if selected:
        COPY.mkdir(parents=True, exist_ok=True)
        fcntl.flock(os.open(COPY.parent, os.O_RDONLY), fcntl.LOCK_EX)  # Concurrent runs would share the copy.
    failed: list[Mutation] = []

    @contextmanager
    def reported(mutation: Mutation) -> Iterator[None]:
        try:
            yield
        except MutationError as error:
            failed.append(mutation)
            print(f"FAILED: {mutation.name}: {error.args[0]}", *error.args[1].splitlines()[-15:], sep="\n")

    changes: Changes = {}
    for mutation in selected:
        with reported(mutation):
            changes[mutation] = patch(mutation)
    programs = build_together(changes) if changes else {}

    def is_detected(mutation: Mutation) -> bool:
        with suppress(MutationError):
            check(mutation, changes[mutation], programs[mutation])
            return True
        return False

    with ThreadPoolExecutor(CONCURRENCY) as pool:
        detected = dict(zip(programs, pool.map(is_detected, programs)))
    # Some tests find a race only when the cores are free, so undetected mutations get a second run on their own.
    # Separate builds come last, because they overwrite the shared one.
    for mutation in sorted(changes, key=lambda it: it not in programs):
        if not detected.get(mutation):
            with reported(mutation):
                check(mutation, changes[mutation], programs.get(mutation) or build_alone(mutation, changes[mutation]))
    print(f"{len(selected) - len(failed)} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(set(sys.argv[1:])))
