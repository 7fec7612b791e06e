"""Runs every work with its contestants in interleaved rounds, and prints a table and JSON lines.

compare.py DIRECTORY [--quick] [--json FILE] [--guard | --record]; DIRECTORY holds the built programs. See run.sh.

In each round every contestant of a work runs once, in a process of its own, and each round begins with
another. The value is the median over the rounds; the ratio is the median of the rounds' own ratios of
the work's first contestant, which is onceflight, to this one: below 1, onceflight takes less.
The lines are as plot.py reads them.

--guard measures only `run` in Python, beside the best package. It fails if the ratio is 15 % worse than the one in ratio.txt on
three tries. --record writes that file.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
from pathlib import Path
from typing import Any, Dict, List, NamedTuple

HERE = Path(__file__).resolve().parent
PATIENCE = 300  # seconds a run
RATIO = HERE / "ratio.txt"
SLACK = 1.15
TRIES = 3
OWN = ("onceflight", "onceflight begin", "onceflight @dedupe", "pure")  # no packages


class Work(NamedTuple):
    name: str  # on the page
    title: str
    threads: int
    n: int
    unit: str
    commands: Dict[str, List[str]]  # by contestant


def works(built: Path, share: int) -> List[Work]:
    programs = {
        "onceflight C": built / "capi",
        "onceflight C++": built / "table",
        "C++ map + shared_future": built / "future",
        "Go singleflight": built / "flight",
    }
    present = {name: str(path) for name, path in programs.items() if path.exists()}
    found = []
    for threads in (1, 2):
        n = 1_000_000 // share
        commands = {name: [path, "cycle", str(threads), str(n)] for name, path in present.items()}
        found.append(Work("native-cycle", "cycle, 16-byte key, 64-byte response", threads, n, "ns", commands))
    for threads in (1, 2):
        n = 2_000_000 // share
        replay = [present["onceflight C"], "replay", str(threads), str(n)]
        commands = {f"onceflight C, {size} bytes": [*replay, str(size)] for size in (64, 65536)}
        found.append(Work("native-replay", "replay of one hot key", threads, n, "ns", commands))

    peers = [sys.executable, str(HERE / "peers.py")]
    names = subprocess.run([*peers, "list"], check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    cycles, wakes = 200_000 // share, 512
    commands = {name: [*peers, "cycle", name, str(cycles)] for name in names}
    found.append(Work("python-run", "Python, 16-byte key", 1, cycles, "ns", commands))
    commands = {name: [*peers, "wake", name, str(wakes)] for name in names}
    found.append(Work("python-wake", "Python wake-up", wakes, wakes, "us", commands))

    decorators = [sys.executable, str(HERE / "decorators.py")]
    names = subprocess.run([*decorators, "list"], check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    hits = 50_000 // share
    commands = {name: [*decorators, name, str(hits)] for name in names}
    found.append(Work("python-hit", "Python, cache hit through a decorator", 1, hits, "ns", commands))
    return found


def measured(work: Work, rounds: int) -> List[Dict[str, Any]]:
    names = list(work.commands)
    values: Dict[str, List[float]] = {name: [] for name in names}
    for turn in range(rounds):
        first = turn % len(names)
        for name in names[first:] + names[:first]:
            values[name].append(run(work.commands[name]))
    ours = names[0]
    rows: List[Dict[str, Any]] = [
        {
            "work": work.name,
            "contestant": name,
            "threads": work.threads,
            "n": work.n,
            "unit": work.unit,
            "value": round(statistics.median(values[name]), 2),
        }
        for name in names
    ]
    rows[0]["ratios"] = {
        name: round(statistics.median(a / b for a, b in zip(values[ours], values[name])), 3) for name in names
    }
    return rows


def beside_the_best(work: Work, rounds: int) -> float:
    """What `run` takes, divided by what the quickest package takes."""
    ratios = measured(work, rounds)[0]["ratios"]
    return max(float(ratio) for name, ratio in ratios.items() if name not in OWN)


def guard(work: Work, rounds: int) -> None:
    bound = SLACK * float(RATIO.read_text())
    for _ in range(TRIES):
        ratio = beside_the_best(work, rounds)
        print(f"{work.title}: {ratio:.3f} of {bound:.3f}", flush=True)
        if ratio <= bound:
            return
    raise SystemExit("run takes longer beside the best package than recorded")


def run(command: List[str]) -> float:
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=PATIENCE)
    if done.returncode:
        raise SystemExit(f"{' '.join(command)}: exit status {done.returncode}")
    return float(done.stdout)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("built", type=Path)
    parser.add_argument("--quick", action="store_true", help="a tenth of the work, 3 rounds for 9")
    parser.add_argument("--json", type=Path, help="where the JSON lines go, besides the output")
    parser.add_argument("--guard", action="store_true", help="compare with ratio.txt")
    parser.add_argument("--record", action="store_true", help="write ratio.txt")
    arguments = parser.parse_args()
    share, rounds = (10, 3) if arguments.quick else (1, 9)
    if arguments.guard or arguments.record:
        work = next(work for work in works(arguments.built, share) if work.name == "python-run")
        if arguments.record:
            RATIO.write_text(f"{beside_the_best(work, rounds):.2f}\n")
        else:
            guard(work, rounds)
        return
    lines: List[str] = []
    print(f"{os.cpu_count()} cores, {rounds} rounds; ratio: the first of a work to this one", flush=True)
    for work in works(arguments.built, share):
        print(f"\n{work.title}, threads: {work.threads}")
        rows = measured(work, rounds)
        for row, ratio in zip(rows, rows[0]["ratios"].values()):
            print(f"  {row['contestant']:28} {row['value']:10.2f} {row['unit']:3} ratio {ratio:.3f}", flush=True)
            lines.append(json.dumps(row))
    print()
    print(*lines, sep="\n")
    if arguments.json:
        arguments.json.write_text("".join(line + "\n" for line in lines))


if __name__ == "__main__":
    main()
