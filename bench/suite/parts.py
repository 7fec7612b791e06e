"""Divides the measurements into parts, and runs them within a time limit.

Each part runs in a process group of its own and writes its own results, so a part that fails does not affect the others
and can be rerun alone.
"""

from __future__ import annotations

import json
import os
import platform
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from bench.suite import machine, results
from bench.suite.workspace import ROOT, Workspace


class Part(NamedTuple):
    budget: int  # in seconds
    rust: str = ""  # the benchmarks of the Rust program; without any, driver.py measures the part
    needs_servers: bool = False
    rounds: int = 9  # The slowest Rust benchmarks have a lower limit of their own.


# A budget is about three times a part's usual duration, so that it can repeat its noisy rounds. A part may also use the
# time that earlier parts have left.
PARTS = {
    "stampede": Part(120, "stampede"),
    "followers": Part(720),
    "delay": Part(90, "delay"),
    "capacity": Part(120, "memory"),
    "cache": Part(720, "hit-ratio revisits full-miss stale-hit hot-key bursts traces"),
    "rust": Part(330, "cycle threads replay", rounds=15),
    "calls": Part(400, "calls", rounds=25),
    "native": Part(300, rounds=15),
    "growth": Part(360, "growth"),
    "python": Part(750),
    "arguments": Part(330, rounds=15),
    "results": Part(120),
    "footprint": Part(540),
    "redis": Part(90, needs_servers=True),
    "stores": Part(390, "leader follower", needs_servers=True),
    "tier": Part(150, needs_servers=True),
    "disk": Part(30),
    "values": Part(60, needs_servers=True),
    "job": Part(90, needs_servers=True),
    "proxy": Part(450, rounds=11),
    "payments": Part(1500, needs_servers=True, rounds=5),
    "throughput": Part(840, needs_servers=True, rounds=5),
    "overload": Part(600, needs_servers=True),
    "expiry": Part(360, "eviction idle"),
}
# The time limit of a part that is rerun or is part of a quick run, in seconds.
GENEROUS_TIMEOUT = 1200
# The time that a part gets to stop its servers after a timeout, in seconds.
SHUTDOWN_TIMEOUT = 10


def measure(workspace: Workspace, names: list[str]) -> bool:
    """Measures the named parts, or all parts from scratch, and writes the raw data. Returns `False` on any failure.

    The other parts keep their earlier results, together with the description of their build and machine.
    """
    build = json.loads(workspace.manifest.read_text(encoding="utf-8"))
    built_parts = build.pop("parts").split()
    if unbuilt := [name for name in names or PARTS if name not in built_parts]:
        sys.exit(f"bench: the last build lacks {', '.join(unbuilt)}; run `{workspace.command('build', *names)}` first")
    earlier = results.read(workspace.data) if names else []
    directory = workspace.directory / "results" / build["digest"]
    if not names:
        shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True, exist_ok=True)
    kernel = ".".join(platform.release().split(".")[:2])
    run = build | {"machine": machine.describe(), "linux": kernel, "date": time.strftime("%Y-%m-%d")}

    failed = []
    measured: list[results.Measurement] = []
    start = deadline = time.monotonic()
    for name in names or PARTS:
        begun, path = time.monotonic(), directory / f"{name}.jsonl"
        deadline = begun + GENEROUS_TIMEOUT if names or workspace.quick else deadline + PARTS[name].budget
        problem = run_part(workspace, name, path, deadline - begun)
        print(
            f"{name:12}{time.monotonic() - begun:4.0f} s  {problem or describe_noise(results.read_part(path))}",
            flush=True,
        )
        if problem:
            failed.append(name)
        measured += results.read_part(path)
        results.write(workspace.data, results.replace_parts(earlier, results.Run(run, measured)))
    print(f"{'total':12}{time.monotonic() - start:4.0f} s  The logs are in {directory}")
    if failed:
        print(f"To measure the failed parts again: {workspace.command('measure', *failed)}")
    return not failed


def describe_noise(measurements: list[results.Measurement]) -> str:
    """Noise does not fail a part, because the page may not need the affected figures."""
    noisy = sorted({found.benchmark for found in measurements if not found.samples})
    return f"too noisy: {', '.join(noisy)}" if noisy else "ok"


def command_of(workspace: Workspace, name: str, path: Path) -> list[str]:
    part = PARTS[name]
    if part.rust:
        rounds = ["--rounds", str(1 if workspace.quick else part.rounds)]
        traces = ["--traces", str(workspace.traces)] if workspace.traces and "traces" in part.rust else []
        command = [str(workspace.built / "bench"), *rounds, *traces, "--json", str(path), *part.rust.split()]
    else:
        command = [str(workspace.python), "-m", "bench.suite.driver", name, str(path)]
    servers = ["scripts/servers.sh", "run"] if part.needs_servers else []
    return [*servers, *command, *workspace.flags]


def run_part(workspace: Workspace, name: str, path: Path, timeout: float) -> str | None:
    """Returns a description of the failure, if any. The results up to a failure remain valid."""
    environment = os.environ | {
        "ONCEFLIGHT_LIBRARY": str(workspace.built / "libonceflight.so"),
        "PYTHONPATH": str(workspace.built / "python"),
    }
    log = path.with_suffix(".log")
    with log.open("w", encoding="utf-8") as output:
        process = subprocess.Popen(
            command_of(workspace, name, path),
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        code = process.wait(timeout)
        return f"failed with exit code {code}; see {log}" if code else None
    except subprocess.TimeoutExpired:
        return "exceeded its time limit"
    finally:
        stop(process)


def stop(process: subprocess.Popen[bytes]) -> None:
    """Ends the remaining processes of a part, so that they cannot disturb the next part."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, number)
            process.wait(SHUTDOWN_TIMEOUT)
