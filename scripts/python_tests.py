#!/usr/bin/env python3
"""Runs all Python tests: python_tests.py LIBRARY_DIRECTORY [PYTEST_OPTION...]

Each file has its own process, because many tests fork or change global state. The tests need the packages of tools.sh,
and the servers of `servers.sh run`.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from configparser import ConfigParser
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TESTS = ROOT / "ffi-tests/python"
PYTEST = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tools/bin/pytest"
PROCESSES = 4
NO_TESTS_SELECTED = 5  # pytest exits with this status if a file has only nightly tests.

# These files start first, so that the run doesn't end with one of them running alone.
SLOWEST = """
    django_cases flask_transaction_cases client_sharing test_django test_framework_conformance test_store
    test_django_races test_wsgi_conformance test_memory_limit test_asgi_conformance test_stale""".split()


def collected_files() -> list[str]:
    """Returns the names of the files that pytest collects, with the slowest ones first."""
    settings = ConfigParser()
    settings.read(ROOT / "pytest.ini")
    patterns = settings["pytest"]["python_files"].split()
    files = {path.stem for pattern in patterns for path in TESTS.glob(pattern)}
    return [f"{name}.py" for name in (*SLOWEST, *sorted(files.difference(SLOWEST)))]


def run_pytest(file: str, *options: str) -> tuple[int, str]:
    """Returns pytest's exit status and output."""
    command = [str(PYTEST), "-q", "--tb=short", "--durations=3", *options, str(TESTS / file)]
    # With a pipe, a server that outlives a crashed pytest would block the read forever.
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        status = subprocess.call(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT)
        output.seek(0)
        return status, output.read()


def main() -> int:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    libraries, *options = sys.argv[1:]
    os.environ["ONCEFLIGHT_LIBRARY"] = os.path.abspath(f"{libraries}/libonceflight.so")
    os.environ["COLUMNS"] = "400"  # pytest truncates its summary of a failure to this width.
    runs = [["django_cases.py", f"--django-database={database}"] for database in ("postgres", "mysql")]
    runs += [[file] for file in collected_files()]
    runs += [[path.name, "--httpx=httpx2", "-k", "not OverRequests"] for path in sorted(TESTS.glob("client_*.py"))]
    failed = False
    with ThreadPoolExecutor(PROCESSES) as pool:
        names = {pool.submit(run_pytest, *run, *options): " ".join(run) for run in runs}
        for future in as_completed(names):
            status, output = future.result()
            print(f"{names[future]}\n{output}", flush=True)
            if status not in (0, NO_TESTS_SELECTED):
                print(f"FAILED {names[future]} with exit code {status}", flush=True)
                failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
