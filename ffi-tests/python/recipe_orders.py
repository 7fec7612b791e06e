"""Replaces the list of orders in docs/http/wsgi-asgi.md with a file, which outlives the server's workers."""

import os
import time
from pathlib import Path


class Orders:
    def __init__(self, folder):
        self._log = Path(folder, "orders.log")
        self._log.touch()
        self.gate = Path(folder, "gate")

    def append(self, item):
        """Records the order, and then waits for as long as the gate's file exists."""
        with self._log.open("a") as log:
            log.write(f"{os.getpid()} {item}\n")
        while self.gate.exists():
            time.sleep(0.05)
        if item == "broken":
            raise OSError("the step after the order has failed")

    def __len__(self):
        return len(self.items())

    def items(self):
        return [line.split()[1] for line in self._log.read_text().splitlines()]

    def first_worker(self):
        return int(self._log.read_text().split()[0])
