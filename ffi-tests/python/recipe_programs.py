"""Runs the programs of the guides as processes, whose work the tests can hold, fail or kill.

A test edits a program only to set its key and its lease, and to put a gate behind the work's effect. At the gate, the
work reads a line from standard input. It continues when that input ends.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from support import PATIENCE, ROOT, Thread, until

BURST = 60
SHORT_LEASE = 3
DEFAULT_LEASE = 30

# Python's gate executes the line that it reads, so that a test can make the work raise any exception.
PYTHON_GATE = "exec(sys.stdin.readline())"
PYTHON_LEASE = 'lease=int(os.environ["LEASE"])'


def block_of(page, language, containing=""):
    """Returns the guide's only program in this language that contains the text."""
    text = (ROOT / "docs" / "guides" / page).read_text("utf-8")
    blocks = [block for block in re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL) if containing in block]
    assert len(blocks) == 1, f"{page} should have one {language} program with {containing!r}"
    return blocks[0]


def edited(program, replacements):
    for old, new in replacements.items():
        assert old in program, f"the program should contain {old!r}"
        program = program.replace(old, new)
    return program


def python_command(program):
    return [sys.executable, "-S", "-u", "-c", f"import os, sys\n{program}"]


def outlast_the_lease():
    """Waits until a short lease would have expired without its heartbeat, which no event reports."""
    time.sleep(2 * SHORT_LEASE)


class Worker:
    """A running program. `lines` holds what it has printed so far, including its errors."""

    def __init__(self, command, folder, variables):
        self.process = subprocess.Popen(
            command,
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(ROOT / "python"), **variables},
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        self.lines = []
        self._reader = Thread(self._read)

    def _read(self):
        with self.process.stdout as output:
            for line in output:
                self.lines.append(line.rstrip("\n"))

    def count(self, text):
        return sum(text in line for line in self.lines)

    def wait_for(self, text, count=1):
        until(lambda: self.count(text) >= count or not self._reader.is_alive(), f"the output {text!r}")
        assert self.count(text) >= count, f"the program ended without printing {text!r}: {self.lines}"
        return self

    def send(self, line):
        print(line, file=self.process.stdin, flush=True)
        return self

    def open_gate(self):
        self.process.stdin.close()

    def finish(self):
        """Lets the work end, and returns the program's output."""
        self.open_gate()
        self.process.wait(PATIENCE)
        self._reader.result()
        return self.lines

    def suspend(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def kill(self):
        self.process.kill()
        self.finish()


def finish_together(workers):
    for worker in workers:
        worker.open_gate()
    return [worker.finish() for worker in workers]


class RecipeTest(unittest.TestCase):
    """Gives each test a directory, in which its programs share their SQLite files."""

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def spawn(self, command, key="", lease=DEFAULT_LEASE):
        worker = Worker(command, self.folder, {"KEY": key, "LEASE": str(lease)})
        self.addCleanup(worker.kill)
        return worker
