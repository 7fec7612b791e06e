"""The plots of the benchmark pages. Points are medians, and whiskers span the rounds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import matplotlib
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullLocator, StrMethodFormatter

from bench.page.data import Data, amount, full_name
from bench.suite.results import Measurement

# Text remains text, and a fixed salt makes the same data produce the same file.
matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "onceflight", "font.size": 10})

# Each contestant has the same colour and marker in every plot.
STYLES = {
    "onceflight": ("#0072b2", "o"),
    "onceflight foldhash": ("#56b4e9", "s"),
    "onceflight popularity": ("#56b4e9", "s"),
    "quick_cache": ("#d55e00", "^"),
    "quick_cache ttl": ("#e69f00", "v"),
    "dashmap": ("#009e73", "D"),
    "moka": ("#cc79a7", "P"),
    "once_map": ("#555555", "X"),
    "no deduplication": ("#555555", "X"),
}
PEER_COLOUR = "#aaaaaa"


def whiskers(results: Sequence[Measurement]) -> list[list[float]]:
    return [[it.median - min(it.samples) for it in results], [max(it.samples) - it.median for it in results]]


def lines(axes: Any, data: Data, benchmark: str, contestants: Sequence[str], labels: tuple[str, str, str]) -> None:
    """Plots each contestant against the benchmark's parameter. `labels` are the title and the axis labels."""
    axes.set_xscale("log")
    for name in contestants:
        if results := sorted(data.select(benchmark, name), key=lambda found: found.n):
            colour, marker = STYLES[name]
            x, y = [it.n for it in results], [it.median for it in results]
            axes.errorbar(x, y, whiskers(results), color=colour, marker=marker, capsize=3, label=full_name(name))
    ticks = sorted({found.n for found in data.select(benchmark)})
    axes.set_xticks(ticks, [f"{tick:,}" for tick in ticks])
    axes.xaxis.set_minor_locator(NullLocator())
    axes.set(title=labels[0], xlabel=labels[1], ylabel=labels[2])
    axes.grid(alpha=0.3)


def logarithmic_y(axes: Any) -> None:
    axes.set_yscale("log")
    axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.yaxis.set_minor_locator(NullLocator())
    axes.yaxis.set_major_formatter(StrMethodFormatter("{x:,g}"))


def legend(figure: Any) -> None:
    """Adds one legend for all panels, below them so that it never hides data."""
    handles = {label: handle for axes in figure.axes for handle, label in zip(*axes.get_legend_handles_labels())}
    figure.legend(handles.values(), handles.keys(), loc="outside lower center", ncols=3, frameon=False)


def stampede(figure: Any, data: Data) -> None:
    panels = [("calls", "Load on the backend", "Backend calls"), ("p99", "Latency", "99th percentile in ms")]
    for axes, (name, title, label) in zip(figure.subplots(1, 2), panels):
        labels = (title, "Concurrent callers (log scale)", f"{label} (log scale)")
        lines(axes, data, f"stampede-{name}", ["no deduplication", "onceflight"], labels)
        logarithmic_y(axes)
    legend(figure)


def calls(figure: Any, data: Data) -> None:
    panels = [("cycle16", "New key"), ("replay-hot", "Cached result")]
    for axes, (benchmark, title) in zip(figure.subplots(1, 2), panels):
        results = [
            found
            for found in sorted(data.select(benchmark, threads=1), key=lambda found: -found.median)
            if found.contestant in STYLES or not found.contestant.startswith("onceflight")
        ]
        colours = [STYLES[it.contestant][0] if "onceflight" in it.contestant else PEER_COLOUR for it in results]
        names, medians = [full_name(it.contestant) for it in results], [it.median for it in results]
        bars = axes.barh(names, medians, xerr=whiskers(results), color=colours)
        axes.bar_label(bars, [amount(found) for found in results], padding=4)
        axes.margins(x=0.3)
        axes.set(title=title, xlabel="Time per call in ns (lower is better)")


def growth(figure: Any, data: Data) -> None:
    common = ["onceflight", "onceflight foldhash", "quick_cache", "dashmap"]
    panels = [("cycle", "New key", common), ("any", "Random cached result", [*common, "quick_cache ttl", "once_map"])]
    for axes, (name, title, contestants) in zip(figure.subplots(1, 2), panels):
        labels = (title, "Cached results (log scale)", "Time per call in ns (lower is better)")
        lines(axes, data, f"grow-{name}", contestants, labels)
        axes.set_ylim(bottom=0)
    legend(figure)


def hit_ratio(figure: Any, data: Data) -> None:
    axes = figure.subplots()
    labels = ("", "Capacity in results (log scale)", "Hit ratio in % (higher is better)")
    lines(axes, data, "hit-ratio", ["onceflight", "onceflight popularity", "quick_cache", "moka"], labels)
    axes.set_ylim(0, 100)
    legend(figure)


# Maps the name of a block to the plot's title and the function that draws it.
PLOTS: dict[str, tuple[str, Callable[[Any, Data], None]]] = {
    "stampede-plot": ("A stampede on one key, against a backend with 8 connections and 20 ms per query", stampede),
    "calls-plot": ("The cost of a call in Rust, on one thread", calls),
    "growth-plot": ("The cost of a call in Rust as the table grows", growth),
    "hit-ratio-plot": ("The hit ratio of a full cache, with Zipf-distributed requests for 100,000 keys", hit_ratio),
}


def embed(block: str, data: Data, directory: Path, previews: Path, page: Path) -> str:
    """Writes a plot as SVG, and as PNG for inspection. Returns the Markdown that shows it on the page."""
    title, draw = PLOTS[block]
    name = block.removesuffix("-plot")
    figure = Figure(figsize=(9.5, 4), layout="constrained")
    figure.suptitle(title, fontweight="bold")
    draw(figure, data)
    if not any(found.samples for found in data.used):
        (directory / f"{name}.svg").unlink(missing_ok=True)
        return ""
    previews.mkdir(parents=True, exist_ok=True)
    figure.savefig(directory / f"{name}.svg", metadata={"Date": None})
    figure.savefig(previews / f"{name}.png")
    return f"![{title}]({directory.relative_to(page.parent) / name}.svg)"
