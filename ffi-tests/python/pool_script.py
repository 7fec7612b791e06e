"""Sends decorated functions and classes of a script to worker processes, and prints the name of each execution.

Usage: pool_script.py joblib|dask|distributed URL
"""

import dataclasses
import enum
import os
import sys
import warnings
from typing import NamedTuple

from onceflight import Table, dedupe

table = Table(sys.argv[2])


class Unit(enum.Enum):
    EUR = 1


class Total(NamedTuple):
    cents: int
    unit: Unit


@dataclasses.dataclass(frozen=True)
class Query:
    month: int


@dataclasses.dataclass
class Report:
    query: Query
    total: Total


@dedupe(table, scope="report", ttl=3600)
def report(query, unit=Unit.EUR):
    os.write(1, b"report-%d\n" % query.month)
    return Report(query, Total(100, unit))


class Shop:
    @dedupe(table, key=lambda self, month: month, scope="sales")
    def sales(self, month):
        os.write(1, b"sales-%d\n" % month)
        return Total(month, Unit.EUR)


def check_in_worker(query):
    return report(query) == Report(query, Total(100, Unit.EUR))


def in_workers(calls):
    if sys.argv[1] == "joblib":
        import joblib

        return joblib.Parallel(2)(joblib.delayed(fn)(argument) for fn, argument in calls)
    import dask

    tasks = [dask.delayed(fn)(argument) for fn, argument in calls]
    if sys.argv[1] == "dask":
        return list(dask.compute(*tasks, scheduler="processes", num_workers=2))
    from distributed import Client

    with Client(n_workers=2, threads_per_worker=1, host="127.0.0.1", dashboard_address=None):
        return list(dask.compute(*tasks))


if __name__ == "__main__":
    warnings.simplefilter("error", RuntimeWarning)
    shop = Shop()
    report(Query(1))
    calls = [(fn, Query(month)) for month in (1, 2, 2) for fn in (report, check_in_worker)] + [(shop.sales, 3)] * 3
    results = in_workers(calls)
    assert results == [fn(argument) for fn, argument in calls], results
