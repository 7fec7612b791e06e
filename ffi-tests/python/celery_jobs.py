"""The Celery task for test_servers.py. The broker is a folder, so no server is needed."""

import os
import time

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

from onceflight import Table

import support  # noqa: F401  finds the package

folder = os.environ["ONCEFLIGHT_TEST_FOLDER"]
app = Celery("jobs", broker="filesystem://", backend=f"file://{folder}/results")
app.conf.broker_transport_options = {
    "data_folder_in": f"{folder}/queue",
    "data_folder_out": f"{folder}/queue",
    "control_folder": f"{folder}/control",
}
table = Table(f"sqlite:{folder}/once.db")


def slow():
    """Exceeds the task's time limit on its first run."""
    with open(f"{folder}/runs", "a") as file:
        is_first = file.tell() == 0
        file.write("x")
    if is_first:
        time.sleep(60)
    return "42 pages"


@app.task
def report():
    try:
        return table.run("report", slow)
    except SoftTimeLimitExceeded:
        return "no time"
