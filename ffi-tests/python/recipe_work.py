"""Work that takes the place of a recipe's own in other processes. Files in a folder control it and record it."""

import os
import time
from pathlib import Path

POLL_INTERVAL = 0.02


class Work:
    def __init__(self, folder):
        self.folder = Path(folder)

    def __call__(self, name):
        """Does the named work, and returns a result that cannot be stored."""
        self.record("began", name)
        while (self.folder / f"held {name}").exists():
            time.sleep(POLL_INTERVAL)
        failure = self.folder / f"failure {name}"
        if failure.exists():
            failure.unlink()
            raise ConnectionError(f"{name} has failed halfway")
        self.record("done", name)
        return object()

    def hold(self, name):
        (self.folder / f"held {name}").touch()

    def release(self, name):
        (self.folder / f"held {name}").unlink()

    def fail_once(self, name):
        (self.folder / f"failure {name}").touch()

    def record(self, event, name):
        with open(self.folder / f"{event} {name}", "a") as log:
            log.write(f"{os.getpid()}\n")

    def processes(self, event, name):
        """Returns the process ID of each occurrence of the event."""
        log = self.folder / f"{event} {name}"
        return [int(line) for line in log.read_text().split()] if log.exists() else []
