"""Tests objects that finish their setup on first use, which several threads may reach at once."""

import os
import subprocess
import sys

import pytest

from support import PATIENCE, ROOT

# The finalizer stands in for a second thread, which can run whenever a finalizer releases the GIL.
PROGRAM = """
import gc, sys
from onceflight import Table, wsgi

class Garbage:
    def __init__(self):
        self.cycle = self

    def __del__(self):
        {use}

url = sys.argv[1]
dicts = []
for allocations_before_collection in range(-2, 8):
    gc.disable()
    shared = {create}
    Garbage()
    dicts += [{{}} for _ in range(200)]  # Reusing a freed dict would not start a collection.
    gc.set_threshold(gc.get_count()[0] + allocations_before_collection)
    gc.enable()
    {use}
    gc.collect()
"""


@pytest.mark.parametrize(
    ("create", "use"),
    [
        pytest.param("Table(url)", "shared.close()", id="table"),
        pytest.param("wsgi.Idempotency(lambda environ, start: [], url)", "shared._rules", id="middleware"),
    ],
)
def test_collection_during_the_first_use_corrupts_no_memory(create, use, tmp_path):
    command = [sys.executable, "-c", PROGRAM.format(create=create, use=use), f"sqlite:{tmp_path}/keys.db"]
    environment = {**os.environ, "PYTHONMALLOC": "debug", "PYTHONPATH": str(ROOT / "python")}
    subprocess.run(command, env=environment, timeout=PATIENCE, check=True)
