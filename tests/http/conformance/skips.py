"""Checks that skips.txt lists the tests that each target and store skips.

    python3 tests/http/conformance/skips.py [--record]

With --record, the list is rewritten first. This needs no server, because a test declares its options with ``needs``.
Each run of the suite also compares its actual skips with the list.
"""

from __future__ import annotations

import difflib
import sys
import unittest
from collections import defaultdict
from collections.abc import Collection, Iterator
from pathlib import Path

from profiles import PROFILES

import stores

HERE = Path(__file__).resolve().parent
LIST = HERE / "skips.txt"
HEADING = "# The tests that each target and store skips, and the option that it lacks. See skips.py."


def all_tests(suite: unittest.TestSuite | None = None) -> Iterator[unittest.TestCase]:
    for item in unittest.defaultTestLoader.discover(str(HERE)) if suite is None else suite:
        if isinstance(item, unittest.TestSuite):
            yield from all_tests(item)
        else:
            yield item


def recorded(*names: str) -> set[str]:
    """Returns the tests that the list has for any of these targets and stores."""
    tests = set()
    for section in LIST.read_text().split("\n\n")[1:]:
        title, *lines = section.splitlines()
        if set(title.strip("[]").split()).intersection(names):
            tests.update(line.split()[1] for line in lines)
    return tests


def declared() -> str:
    """Returns the text that the list should have. Targets with the same skips share a section."""
    lacks = {name: profile.lacks for name, profile in PROFILES.items()}
    for store in stores.Memory, stores.Sqlite, stores.Servers:
        lacks[store.name] = {option for option in dir(store) if getattr(store, option) is False}
    tests = list(all_tests())
    sections = defaultdict(list)
    for name, options in lacks.items():
        sections[_lines(tests, options)].append(name)
    return HEADING + "\n" + "".join(f"\n[{' '.join(names)}]\n{lines}" for lines, names in sections.items())


def _lines(tests: list[unittest.TestCase], lacks: Collection[str]) -> str:
    lines = []
    for test in tests:
        if missing := [option for option in test.needs if option in lacks]:
            lines.append(f"{missing[0]:<16} {test.id()}\n")
    return "".join(sorted(lines))


def main() -> None:
    wanted = declared()
    if sys.argv[1:] == ["--record"]:
        LIST.write_text(wanted)
    problems = list(difflib.unified_diff(LIST.read_text().splitlines(), wanted.splitlines(), lineterm=""))
    if problems:
        problems.append("The skipped tests have changed. If that is intended, run skips.py --record.")
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
