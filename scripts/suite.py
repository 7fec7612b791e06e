#!/usr/bin/env python3
"""Runs a suite of suites.py, or some of its steps: suite.py SUITE [STEP...].

The lanes of a stage run concurrently, and the steps of a lane run in order. After a failed step, only the steps that
depend on it are skipped. Each step's output is written to target/logs/SUITE, and is printed if the step fails. The
final report has the duration of each step, the slowest tests, and the total as "N passed, N failed, N skipped". A
scenario of the contract that does not apply to a language or a store is not a skipped test, and has its own column.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from suites import ROOT, SUITES, TARGET, Lane, Step

SLOWEST = 10
LINES_SHOWN = 400  # The maximum number of output lines that are printed for a failed step.
FAILURES_SHOWN = 10  # The maximum number of failures that the report lists per step.

# The summary line of cargo test, cargo-nextest, pytest or one of our scripts.
COUNT = re.compile(r"^(?:\S.*[:.] | +Summary .* run: |(\d+ failed), )?(\d+) passed\b(.*)$", re.MULTILINE)
FAILED_COUNT = re.compile(r"(\d+) (?:failed|timed out)")
# Rust's test harness cannot skip a test at run time, so such a test prints this notice and counts as passed.
SKIP_NOTICE = re.compile(r"^.*\S SKIPPED: ", re.MULTILINE)
SKIPPED_COUNT = re.compile(r"(\d+) (?:skipped|ignored)")
NOT_APPLICABLE_COUNT = re.compile(r"(\d+) not applicable")
# A line that names a failure.
FAILURE = re.compile(r"^.*\b(?:FAIL|FAILED|SUBFAILED|ERROR|TIMEOUT|SIG[A-Z]+|SUMMARY)\b.*$", re.MULTILINE)
# An error of a compiler, Cargo or pip.
BUILD_ERROR = re.compile(r"^.*\berror(?:\[\w+\])?: .*$", re.MULTILINE)
# A test's duration and name, as cargo-nextest or pytest prints them.
TEST_TIME = re.compile(r"^(?:(?:\w+: )? +[A-Z]+ \[ *)?([\d.]+)s(?:\]| call) +(?:\([ \d/]+\) +)?(\S.*)$", re.MULTILINE)


@dataclass
class Result:
    step: str
    output: str
    seconds: float = 0
    cpu_seconds: float = 0
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    not_applicable: int = 0
    skip_reason: str = ""  # This is set if the whole step was skipped.


running: set[subprocess.Popen[bytes]] = set()


def run(step: Step, log: Path) -> Result:
    if subprocess.run(["bash", "-c", step.need], capture_output=True).returncode:
        return Result(step.name, "", skipped=1, skip_reason=f"skipped because `{step.need}` failed")
    started = time.monotonic()
    overrides = {name: value for name, value in os.environ.items() if name.startswith("ONCEFLIGHT_")}
    with tempfile.TemporaryDirectory() as scratch, log.open("wb") as file:
        process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", step.command],
            cwd=ROOT,
            env={**os.environ, "TARGET": str(TARGET), "SCRATCH": scratch, **step.environment, **overrides},
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
            start_new_session=True,  # An interrupted run can then signal the step's children too.
        )
        running.add(process)
        _, code, used = os.wait4(process.pid, 0)
        process.returncode = code
        running.discard(process)
    output = log.read_text(errors="replace")
    counts = COUNT.findall(output) or [("", int(code == 0), "")]  # A step without a summary is one test.
    failed = sum(int(number) for before, _, after in counts for number in FAILED_COUNT.findall(before + after))
    passed = sum(int(number) for _, number, _ in counts)
    skipped = sum(int(number) for _, _, after in counts for number in SKIPPED_COUNT.findall(after))
    not_applicable = sum(int(number) for _, _, after in counts for number in NOT_APPLICABLE_COUNT.findall(after))
    notices = len(set(SKIP_NOTICE.findall(output)))
    passed -= notices
    skipped += notices
    seconds, cpu_seconds = time.monotonic() - started, used.ru_utime + used.ru_stime
    return Result(step.name, output, seconds, cpu_seconds, passed, failed or int(code != 0), skipped, not_applicable)


def run_lane(lane: Lane, logs: Path, results: list[Result]) -> None:
    for step in lane:
        causes = [earlier.step for earlier in results if earlier.failed and earlier.step in step.prerequisites]
        if causes:
            result = Result(step.name, "", skipped=1, skip_reason=f"skipped because {' and '.join(causes)} failed")
        else:
            log_line(f"{step.name} ...")
            result = run(step, logs / f"{step.name}.log")
        results.append(result)
        if result.failed:
            log_line("\n".join([f"output of {step.name}:", *result.output.splitlines()[-LINES_SHOWN:]]))
        verdict = result.skip_reason or ("FAILED" if result.failed else "passed")
        log_line(f"{step.name} {verdict} after {result.seconds:.0f} s")


def log_line(text: str) -> None:
    sys.stdout.write(f"== {text}\n")  # A single write keeps the lines of different threads apart.
    sys.stdout.flush()


def failure_lines(output: str) -> list[str]:
    """Returns the lines that best explain why a step has failed."""
    errors = [] if COUNT.search(output) else BUILD_ERROR.findall(output)
    lines = errors + FAILURE.findall(output) or output.splitlines()[-FAILURES_SHOWN:]
    distinct = dict.fromkeys(line.strip() for line in lines)
    return list(distinct)[:FAILURES_SHOWN]


def report(results: list[Result]) -> bool:
    """Prints the report. Returns True if at least one test ran and none failed."""
    print(f"\n{'step':24} {'seconds':>8} {'of CPU':>8} {'passed':>8} {'failed':>8} {'skipped':>8} {'n/a':>8}")
    for result in results:
        times = f"{result.seconds:8.0f} {result.cpu_seconds:8.0f}"
        counts = f"{result.passed:8} {result.failed:8} {result.skipped:8} {result.not_applicable:8}"
        print(f"{result.step:24} {times} {counts} {result.skip_reason}")
    tests = {(float(seconds), name) for result in results for seconds, name in TEST_TIME.findall(result.output)}
    print("\nslowest tests")
    for duration, name in sorted(tests, reverse=True)[:SLOWEST]:
        print(f"{duration:8.1f} s  {name}")
    for result in results:
        if result.failed:
            print(f"\n{result.step} failed")
            print("\n".join(failure_lines(result.output)))
    passed, failed = sum(result.passed for result in results), sum(result.failed for result in results)
    skipped = sum(result.skipped for result in results)
    if not_applicable := sum(result.not_applicable for result in results):
        print(f"\n{not_applicable} combinations of a scenario and a language or store do not apply (n/a)")
    print(f"\nin {time.monotonic() - STARTED:.0f} s:\n{passed} passed, {failed} failed, {skipped} skipped")
    return passed > 0 and failed == 0


def main() -> None:
    suite, *names = sys.argv[1:] or [""]
    known = [step.name for stage in SUITES.get(suite, []) for lane in stage for step in lane]
    if not known or not set(names) <= set(known):
        sys.exit(f"usage: suite.py {'|'.join(SUITES)} [STEP...]\n{suite} has the steps {' '.join(known)}")
    # Without cached bytecode, each of several hundred Python processes would compile pytest or a framework again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    logs = TARGET / "logs" / suite
    logs.mkdir(parents=True, exist_ok=True)
    results: list[Result] = []
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        for stage in SUITES[suite]:
            lanes = [[step for step in lane if not names or step.name in names] for lane in stage]
            threads = [threading.Thread(target=run_lane, args=(lane, logs, results), daemon=True) for lane in lanes]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
    finally:
        for process in list(running):
            os.killpg(process.pid, signal.SIGTERM)
    sys.exit(0 if report(results) else 1)


STARTED = time.monotonic()
if __name__ == "__main__":
    main()
