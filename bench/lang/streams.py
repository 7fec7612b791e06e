"""Prints the nanoseconds per item of a generator with ``@dedupe``: streams.py background|foreground COUNT.

One caller reads streams of 1,000 short strings from a table that caches nothing. The time includes starting each
stream.
"""

from __future__ import annotations

import sys
import time
from typing import Iterator

import onceflight

ITEMS = 1000


def nanoseconds_per_item(background: bool, count: int) -> float:
    @onceflight.dedupe(onceflight.Table(), background=background)
    def tokens(prompt: int) -> Iterator[str]:
        for _ in range(ITEMS):
            yield "token"

    def read(prompt: int) -> None:
        if len(list(tokens(prompt))) != ITEMS:
            raise SystemExit("the stream has lost items")

    read(-1)  # This warms up the interpreter.
    streams = max(count // ITEMS, 1)
    start = time.perf_counter_ns()
    for prompt in range(streams):
        read(prompt)
    return (time.perf_counter_ns() - start) / (streams * ITEMS)


if __name__ == "__main__":
    background = {"background": True, "foreground": False}[sys.argv[1]]
    print(f"{nanoseconds_per_item(background, int(sys.argv[2])):.2f}")
