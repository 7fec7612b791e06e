#!/usr/bin/env python3
"""Checks that Rust, C and Python have the same counters in a table's statistics, and that each counter has a test.

The check reads only source files. CONTRIBUTING.md explains how to add a counter.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RUST = "src/table/stats.rs"
TESTS = "tests/table/stats.rs"
HEADER = "include/onceflight.h"
PYTHON_STRUCT = "python/onceflight/_native.py"
PYTHON_TUPLE = "python/onceflight/table.py"


def fields(file: str, definition: str, field: str) -> list[str]:
    """Returns the fields of a definition. Each pattern has one group, for the body and for a field's name."""
    body = re.search(definition, (ROOT / file).read_text(encoding="utf-8"), re.DOTALL)
    names = re.findall(field, body[1], re.MULTILINE) if body else []
    if not names:
        sys.exit(f"ERROR: {file} no longer defines the statistics; update {Path(__file__).name}")
    return [name for name in names if name != "struct_size"]


def errors() -> Iterator[str]:
    rust = fields(RUST, r"pub struct Stats \{(.*?)\n\}", r"^ +pub (\w+):")
    c = fields(HEADER, r"typedef struct onceflight_stats \{(.*?)\n\}", r"^ +\w+ (\w+);")
    python = {
        PYTHON_STRUCT: fields(PYTHON_STRUCT, r"\nclass StatsStruct\b(.*?)\n\n\n", r'"(\w+)"'),
        PYTHON_TUPLE: fields(PYTHON_TUPLE, r"\nclass Stats\b(.*?)\n\n\n", r"^    (\w+): int"),
    }
    for file, names in {HEADER: c, **python}.items():
        yield from (f"{file} lacks the counter `{name}` of {RUST}" for name in rust if name not in names)
        yield from (f"{RUST} lacks the counter `{name}` of {file}" for name in names if name not in rust)
    # The order determines the struct's layout, and the positions in the tuple.
    for file, names in python.items():
        if names != c and sorted(names) == sorted(c):
            yield f"{file} has its counters in another order than {HEADER}"
    tested = re.findall(r"\bstats(?:\(\))?\.(\w+)", (ROOT / TESTS).read_text(encoding="utf-8"))
    yield from (f"{TESTS} has no test that uses `stats.{name}`" for name in rust if name not in tested)


def main() -> None:
    found = list(errors())
    for error in found:
        print(f"ERROR: {error}")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
