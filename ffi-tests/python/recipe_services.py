"""Runs the manual's programs as services, beside private brokers on loopback."""

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from recipe_work import POLL_INTERVAL, Work

from support import ROOT, until

BURST = [f"key-{number}" for number in range(60)]
# Only tests that wait for a lease use this one, so that a stalled machine cannot cause a takeover in the others.
SHORT_LEASE = 5


def file_of(page, name):
    return re.search(rf"```python\n# {name}\n(.*?)```", (ROOT / "docs" / "guides" / page).read_text(), re.DOTALL)[1]


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def kill(process):
    """Kills a process together with its workers."""
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def poll(condition, what):
    """Like `until`, but leaves more CPU time to the services."""
    until(lambda: condition() or time.sleep(POLL_INTERVAL), what)


class Services(unittest.TestCase):
    def setUp(self):
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)
        self.work = Work(self.folder)

    def install(self, service, program, lease=None):
        """Saves a program as the service's module, in which `work` is the test's work."""
        program = program.replace('"billing"', f'"{service}"').replace("RETRY_DELAY = 10", "RETRY_DELAY = 0.5")
        program = re.sub(r'"sqlite:(\w+\.db)"', rf'"sqlite:{self.folder}/\1", lease={lease}', program)
        module = self.folder / f"{service}.py"
        module.write_text(f"from recipe_work import Work\nwork = Work('{self.folder}')\n{program}")
        return module

    def start(self, *command):
        environment = dict(os.environ, PYTHONPATH=f"{ROOT / 'python'}:{Path(__file__).parent}")
        environment["PATH"] += ":/usr/sbin"  # Debian installs nats-server there.
        process = subprocess.Popen(list(map(str, command)), cwd=self.folder, env=environment, start_new_session=True)
        self.addCleanup(kill, process)
        return process

    def python(self, *arguments):
        return self.start(sys.executable, *arguments)

    def until_listening(self, server, port):
        def is_listening():
            self.assertIsNone(server.poll(), "the server has exited")
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", port)) == 0

        poll(is_listening, "the server's start")

    def until_recorded(self, event, name, count=1):
        """Waits for that many occurrences of an event, and returns the process ID of the last."""
        poll(lambda: len(self.work.processes(event, name)) >= count, f"{event} {name}")
        return self.work.processes(event, name)[count - 1]

    def assert_runs(self, name, began=1, done=1):
        counts = {event: len(self.work.processes(event, name)) for event in ("began", "done")}
        self.assertEqual(counts, {"began": began, "done": done}, name)
