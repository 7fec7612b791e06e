"""Reads the machine's description and the CPU time of processes from /proc, and pins processes to cores."""

from __future__ import annotations

import os
import platform
import re
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

TICK = 1 / os.sysconf("SC_CLK_TCK")
CORES = len(os.sched_getaffinity(0))
KERNEL_THREADS = 2  # the PID of kthreadd, their parent


class Process(NamedTuple):
    parent: int
    cpu_seconds: float  # includes the children that it has waited for


def describe() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.MULTILINE)
    processor = model[1].replace("(R)", "").replace(" Processor", "") if model else platform.machine()
    return f"{CORES} cores of an {processor}" if processor[0] in "AEIOUaeiou" else f"{CORES} cores of a {processor}"


def processes() -> dict[int, Process]:
    found = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = stat.read_bytes().rpartition(b")")[2].split()
        except OSError:  # The process has exited.
            continue
        found[int(stat.parent.name)] = Process(int(fields[1]), sum(map(int, fields[11:15])) * TICK)
    return found


def descends_from(roots: Collection[int], pid: int, table: dict[int, Process]) -> bool:
    while pid in table and pid not in roots:
        pid = table[pid].parent
    return pid in roots


def cpu_seconds(root: int) -> float:
    """Returns the CPU time of a process and its descendants, such as nginx's workers."""
    table = processes()
    return sum(process.cpu_seconds for pid, process in table.items() if descends_from([root], pid, table))


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text(encoding="utf-8").split()[1]) * os.sysconf("SC_PAGESIZE")


def thread_count(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/task"))


def core_of_round(number: int) -> int:
    return sorted(os.sched_getaffinity(0))[number % CORES]


def pin(pid: int, core: int) -> None:
    """Moves all threads of a process to one core."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(ProcessLookupError):  # The thread has exited.
            os.sched_setaffinity(int(thread.name), {core})


class NoiseMonitor:
    """Measures the CPU time that goes to the hypervisor and to processes that are not part of the benchmark.

    The benchmark consists of this process, the servers of scripts/servers.sh, and their descendants. Kernel threads
    count as part of it too, because they do its disk and network I/O.
    """

    def __init__(self) -> None:
        servers = os.environ.get("ONCEFLIGHT_TEST_SERVERS")
        pid_files = Path(servers).glob("*.pid") if servers else []
        self._roots = {os.getpid(), KERNEL_THREADS, *(int(file.read_text(encoding="utf-8")) for file in pid_files)}
        self._start, self._foreign = time.monotonic(), self._foreign_seconds()

    def noise(self) -> float:
        """Returns the fraction of the machine lost since the start. Two ticks are ignored as rounding error."""
        lost = max(0.0, self._foreign_seconds() - self._foreign - 2 * TICK)
        return lost / (CORES * (time.monotonic() - self._start))

    def _foreign_seconds(self) -> float:
        table = processes()
        stolen = int(Path("/proc/stat").read_text(encoding="utf-8").split()[8]) * TICK
        return stolen + sum(it.cpu_seconds for pid, it in table.items() if not descends_from(self._roots, pid, table))
