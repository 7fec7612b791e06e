"""Sends each order's invoice once, although Celery runs every duplicate of a task. README.md has the limits."""

import math
import sys
from functools import partial
from typing import Any, Optional

from celery import Celery

from onceflight import Stale, StoreFailed, Table, Timeout, no_result

SERVICE = "billing"
RETRY_DELAY = 10
app = Celery(SERVICE, broker="redis://127.0.0.1:6379")
app.conf.update(task_default_queue=SERVICE, task_time_limit=600)
# On several machines, use a URL such as postgres://USER:PASSWORD@HOST/DATABASE.
table = Table("sqlite:tasks.db", scope=SERVICE, completed_ttl=14 * 24 * 3600)


class RetriedTask(app.Task):
    # The broker redelivers the task of a killed worker.
    acks_late = True
    reject_on_worker_lost = True
    # A task returns to the queue if its key is busy, its lease was lost, or the store is unreachable.
    autoretry_for = (Timeout, Stale, StoreFailed)
    default_retry_delay = RETRY_DELAY

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return super().__call__(*args, **kwargs)
        except RetriedTask.autoretry_for as error:  # The task has replaced that list.
            raise self.retry(exc=error) from error

    def retry(self, *args: Any, exc: Optional[BaseException] = None, **options: Any) -> Any:
        if not isinstance(exc or sys.exc_info()[1], RetriedTask.autoretry_for):
            return super().retry(*args, exc=exc, **options)
        # Waiting has no limit, and does not count towards the task's own max_retries.
        self.request.retries -= 1
        try:
            return super().retry(exc=exc, countdown=RETRY_DELAY, max_retries=math.inf)
        finally:
            self.__dict__.pop("override_max_retries", None)  # Celery would keep that limit for other errors.


def send_invoice(order: str) -> None:
    print("sending the invoice of order", order)


@app.task(base=RetriedTask)
def invoice(order: str) -> None:
    table.run(("invoice", order), partial(send_invoice, order), timeout=0, serializer=no_result)
