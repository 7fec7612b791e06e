"""Exports a customer's data after each change, but never twice at the same time. README.md has the limits."""

from functools import partial

from celery_tasks import RetriedTask, app, table

from onceflight import OnceflightError, no_result


def write_export(customer: str) -> None:
    print("exporting the current data of customer", customer)


@app.task(base=RetriedTask)
def export(customer: str) -> None:
    with table.one_at_a_time(("export", customer), timeout=0):
        table.forget(("queued export", customer))  # From now on, a change needs another export.
        write_export(customer)


def request_export(customer: str) -> None:
    enqueue = partial(export.delay, customer)
    try:
        table.run(("queued export", customer), enqueue, ttl=300, timeout=0, serializer=no_result)
    except OnceflightError:
        enqueue()  # An extra export is harmless, but a missing one would lose the change.
