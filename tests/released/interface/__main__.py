"""Compares the facts about a checkout's interface with those in facts.tsv. interface.sh passes the paths.

A fact is a name and one of its properties, such as a signature or a default. Each line of the file has a name and all
of its properties. New facts never fail the check.
"""

from __future__ import annotations

import argparse
import sys
from itertools import groupby
from pathlib import Path

import of_command
import of_headers
import of_python
import of_rust

Facts = set[tuple[str, str]]

FILE = Path(__file__).with_name("facts.tsv")
# The property of every name that exists. The file leaves it out.
EXISTS = ""
REMEDY = "Restore these, or add an upgrade step for each and run tests/released/interface.sh --accept"


def read() -> Facts:
    rows = [line.split("\t") for line in FILE.read_text("utf-8").splitlines()]
    return {(name, text) for name, *properties in rows for text in [EXISTS, *properties]}


def write(facts: Facts) -> None:
    with FILE.open("w", encoding="utf-8") as file:
        for name, group in groupby(sorted(facts), key=lambda fact: fact[0]):
            print(name, *(text for _, text in group if text != EXISTS), sep="\t", file=file)


def collect(checkout: Path, program: Path, reference: Path) -> Facts:
    sources = {
        "rust": of_rust.items(reference),
        "cargo": of_rust.features(checkout),
        "c": of_headers.c(checkout),
        "c++": of_headers.cpp(checkout),
        "python": of_python.package(),
        "command": of_command.flags(program),
        "metric": of_command.metrics(program),
    }
    facts = {(f"{kind} {name}", text) for kind, source in sources.items() for name, text in source}
    return facts | {(name, EXISTS) for name, _ in facts}


def report(broken: Facts, added: Facts) -> None:
    for name, group in groupby(sorted(broken), key=lambda fact: fact[0]):
        if (name, EXISTS) in broken:
            print(f"removed: {name}")
            continue
        print(f"changed: {name}")
        for _, text in group:
            print(f"    - {text}")
        for text in sorted(text for other, text in added if other == name):
            print(f"    + {text}")


def main() -> None:
    parser = argparse.ArgumentParser()
    for path in ("checkout", "program", "reference"):
        parser.add_argument(path, type=Path)
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--accept", action="store_true", help="delete the facts that no longer hold")
    action.add_argument("--record", action="store_true", help="replace all facts with those of this checkout")
    options = parser.parse_args()

    current = collect(options.checkout, options.program, options.reference)
    if options.record:
        write(current)
        return
    released = read()
    report(released - current, current - released)
    if options.accept:
        write(released & current)
    elif released - current:
        sys.exit(REMEDY)
    print(f"{len(released & current)} facts about the released interface hold")


main()
