"""Builds the tables of docs/benchmarks.md, which compare the cost of a call with the alternatives."""

from __future__ import annotations

from typing import Any, NamedTuple, Optional


class Cell(NamedTuple):
    """Selects one onceflight measurement and the peers to compare it with."""

    work: str
    ours: str = "onceflight"
    others: dict[str, str] = {}  # maps contestant names to their labels on the page
    threads: int = 1
    n: Optional[int] = None  # the number of keys; None selects the latest measurement


PACKAGES = {name: name for name in ("cachetools", "coalescer", "oneflight", "singleflight")}
STORES = {"sqlite": "SQLite", "postgres": "Postgres", "mysql": "MySQL", "redis": "Redis", "memcached": "Memcached"}

# Each row has a label, the cell for a new key and the cell for a cached result.
CALLS: list[tuple[str, list[Optional[Cell]]]] = [
    (
        "Rust",
        [
            Cell("cycle16", others={"qc": "quick_cache"}),
            Cell("replay-hot", others={"qc ttl": "quick_cache, expiring"}),
        ],
    ),
    ("C", [Cell("cycle16", "onceflight C"), Cell("replay-hot", "onceflight C")]),
    ("C++", [Cell("native-cycle", "onceflight C++", {"C++ map + shared_future": "map of `shared_future`"}), None]),
    ("Python", [Cell("python-run", others=PACKAGES), None]),
    (
        "Python, over Redis",
        [
            Cell("redis-python-flight-p50", others={"powertools": "Powertools"}),
            Cell("redis-python-replay-p50", others={"powertools": "Powertools"}),
        ],
    ),
]

MORE: list[tuple[str, Cell]] = [
    ("new keys, 2 threads", Cell("threads", others={"dashmap": "dashmap"}, threads=2)),
    ("64 threads with 50 µs of work", Cell("load", others={"no dedup": "without deduplication"}, threads=64)),
    ("waking each of 512 threads", Cell("wake", others={"qc": "quick_cache"}, threads=512)),
    ("the same in Python", Cell("python-wake", others=PACKAGES, threads=512)),
    ("memory of a kept result", Cell("memory-completed", others={"qc": "quick_cache"})),
    ("write, 1,000 sessions", Cell("session-write", "1,000 sessions", {"no sessions": "without sessions"}, n=1000)),
]

COUNTED = {"allocations", "bytes", "instructions", "trips"}


def digits(value: float, unit: str = "") -> str:
    """Formats a time with two significant digits, since more would be noise, and a count exactly."""
    if unit in COUNTED:
        return f"{value:,.0f}"
    rounded = float(f"{value:.1e}")
    return f"{rounded:,.0f}" if abs(rounded) >= 10 else f"{rounded:.1f}" if abs(rounded) >= 1 else f"{rounded:.2g}"


def amount(line: Any) -> str:
    """Formats a measurement in its most readable unit."""
    value, unit = line["value"], line["unit"].replace("us", "µs")
    if unit == "ns" and value >= 1000:
        value, unit = value / 1000, "µs"
    return f"{digits(value, unit)} {unit}"


def format_cell(figures: Any, cell: Optional[Cell]) -> list[str]:
    """Formats onceflight's measurement and that of the best peer."""
    if cell is None:
        return ["", ""]
    of_keys = {} if cell.n is None else {"n": cell.n}
    ours = figures.one(cell.work, cell.ours, threads=cell.threads, **of_keys)
    if not ours:
        return ["", ""]
    measured = []
    for name, title in cell.others.items():
        if line := figures.one(cell.work, name, threads=cell.threads, n=ours["n"]):
            # The per-round ratio is more reliable than two medians, which may come from periods
            # with different load.
            ratio = ours.get("ratios", {}).get(name)
            measured.append((title, {**line, "value": ours["value"] / ratio if ratio else line["value"]}))
    best = min(measured, key=lambda pair: float(pair[1]["value"]), default=None)
    return [amount(ours), f"{best[0]}: {amount(best[1])}" if best else ""]


def rows(head: str, cells: list[list[str]]) -> str:
    """Formats a Markdown table, omitting rows without a measurement."""
    measured = ["| " + " | ".join(row) + " |" for row in cells if row[1]]
    return "\n".join([head, "|-" * (head.count("|") - 1) + "|", *measured])


def calls(figures: Any) -> str:
    head = "| in memory | new key | beside it | kept result | beside it |"
    table = [[title, *(text for cell in cells for text in format_cell(figures, cell))] for title, cells in CALLS]
    return rows(head, table)


def stores(figures: Any) -> str:
    head = "| | new key | bare statements | kept result | bare read | another process knows after |"
    table = []
    for store, title in STORES.items():
        cells = [title]
        for work in ("flight", "replay"):
            cells += format_cell(figures, Cell(f"{store}-{work}-p50", others={"floor": ""}))
        cells.append(format_cell(figures, Cell(f"{store}-wake-p50"))[0])
        table.append([cell.removeprefix(": ") for cell in cells])
    return rows(head, table)


def more(figures: Any) -> str:
    return rows("| | onceflight | beside it |", [[title, *format_cell(figures, cell)] for title, cell in MORE])
