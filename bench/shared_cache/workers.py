"""Runs functions in processes of their own."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.process import BaseProcess

WORKERS = 4  # docs/benchmarks.md states this parameter.
START_TIMEOUT = 60  # in seconds

# Forking lets the functions be closures over shared counters.
CONTEXT = multiprocessing.get_context("fork")


@contextmanager
def running(functions: Sequence[Callable[[], object]]) -> Iterator[Sequence[BaseProcess]]:
    """Starts a process for each function. On exit, waits for all of them, and fails if one has failed."""
    processes = [CONTEXT.Process(target=function, daemon=True) for function in functions]
    for process in processes:
        process.start()
    yield processes
    for process in processes:
        process.join()
    if any(process.exitcode for process in processes):
        raise RuntimeError("a worker has failed; its traceback is above")
