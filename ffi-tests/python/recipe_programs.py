"""Runs the manual's programs and the examples, so that a test can hold, fail or kill their work.

A test edits a program only to set its addresses, its key and its delays, and to put a gate behind the work's effect. At
the gate, the work reads a line from standard input, and it continues when that input ends. A server's workers have no
input of their own, so they call the `Work` of recipe_work.py instead.
"""

import os
import re
import resource
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from recipe_text import edited
from recipe_work import POLL_INTERVAL, Work

from support import PATIENCE, ROOT, Thread, until

BURST = 60
BURST_KEYS = [f"key-{number}" for number in range(BURST)]
# Only tests that wait for a lease use the short one, so that a stalled machine cannot cause a takeover in the others.
SHORT_LEASE = 5
DEFAULT_LEASE = 30
# This many seconds exceed the default lease, and the minute for which the library holds a result that it cannot save.
LONG_OUTAGE = 120
LESS_THAN_A_STACK = 1 << 20

# Python's gate executes the line that it reads, so that a test can make the work raise any exception.
PYTHON_GATE = "exec(sys.stdin.readline())"
C_GATE = "getchar();"
PYTHON_LEASE = 'lease=int(os.environ["LEASE"])'


def python_command(program):
    return [sys.executable, "-S", "-u", "-c", f"import os, sys\n{program}"]


def outlast_the_lease():
    """Waits until a short lease would have expired without its heartbeat, which no event reports."""
    time.sleep(2 * SHORT_LEASE)


def poll(condition, what):
    """Like `until`, but leaves more CPU time to the programs."""
    until(lambda: condition() or time.sleep(POLL_INTERVAL), what)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextmanager
def private_server(kind):
    """Yields the URL of a server that no other test uses, and a function that kills or starts it."""
    script = ROOT / "scripts" / "servers.sh"
    exports = subprocess.check_output([script, "start", kind], text=True)
    variables = dict(word.split("=", 1) for word in shlex.split(exports) if "=" in word)
    folder = variables["ONCEFLIGHT_TEST_SERVERS"]

    def control(action):
        subprocess.check_call([f"{folder}/{kind}.{action}"])

    try:
        yield variables[f"ONCEFLIGHT_TEST_{kind.upper()}"], control
    finally:
        subprocess.check_call([script, "stop", folder])


class Worker:
    """A running program. `lines` holds what it has printed so far, including its errors."""

    def __init__(self, command, folder, variables):
        environment = {**os.environ, "PYTHONPATH": f"{ROOT / 'python'}:{Path(__file__).parent}", **variables}
        environment["PATH"] += ":/usr/sbin"  # Debian installs nats-server there.
        self.process = subprocess.Popen(
            [str(word) for word in command],
            cwd=folder,
            env=environment,
            start_new_session=True,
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
                print(line, end="")  # pytest shows this output if the test fails.
                self.lines.append(line.rstrip("\n"))

    def count(self, text):
        return sum(text in line for line in self.lines)

    def wait_for(self, text, count=1):
        until(lambda: self.count(text) >= count or not self._reader.is_alive(), f"the output {text!r}")
        assert self.count(text) >= count, f"the program ended without printing {text!r}: {self.lines}"
        return self

    def address(self):
        """Waits until an example server has printed its address, and returns the host and the port."""
        self.wait_for("listening on ")
        host, port = re.search(r"listening on (\S+):(\d+)", "\n".join(self.lines)).groups()
        return host, int(port)

    def wait_for_port(self, port):
        def is_listening():
            assert self.process.poll() is None, "the server has exited"
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", port)) == 0

        poll(is_listening, "the server's start")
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

    @contextmanager
    def without_new_threads(self):
        """Leaves the program too little address space for a stack. A limit on threads would not apply to root."""
        pid = self.process.pid
        size = int(Path(f"/proc/{pid}/statm").read_text().split()[0]) * resource.getpagesize()
        limits = resource.prlimit(pid, resource.RLIMIT_AS)
        resource.prlimit(pid, resource.RLIMIT_AS, (size + LESS_THAN_A_STACK, limits[1]))
        yield
        resource.prlimit(pid, resource.RLIMIT_AS, limits)

    def suspend(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def kill(self):
        """Kills the program together with its child processes."""
        if self.process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.finish()


def finish_together(workers):
    for worker in workers:
        worker.open_gate()
    return [worker.finish() for worker in workers]


class RecipeTest(unittest.TestCase):
    """Gives each test a directory, in which its programs share their SQLite files."""

    def setUp(self):
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)
        self.work = Work(self.folder)
        self.store_url = None

    def start_store(self, kind):
        """Starts a private server, which `configured` programs then use instead of SQLite."""
        stack = ExitStack()
        self.addCleanup(stack.close)
        self.store_url, self.control_store = stack.enter_context(private_server(kind))

    @contextmanager
    def long_outage(self):
        """Kills the private server before the block, and restarts it on its data after minutes."""
        self.control_store("kill")
        end = time.monotonic() + LONG_OUTAGE
        yield
        time.sleep(max(0, end - time.monotonic()))
        self.control_store("start")

    def configured(self, program, service="billing", lease=None):
        """Returns a guide's Python program for this service, on the test's store."""
        (file,) = re.findall(r'"sqlite:(\w+\.db)"', program)
        url = self.store_url or f"sqlite:{self.folder / file}"
        return edited(program, {'"billing"': repr(service), f'"sqlite:{file}"': f"{url!r}, {lease=}"})

    def install(self, module, program):
        """Saves a program as a module, in which `work` is the test's work."""
        path = self.folder / f"{module}.py"
        path.write_text(f"from recipe_work import Work\nwork = Work('{self.folder}')\n{program}")
        return path

    def spawn(self, command, key="", lease=DEFAULT_LEASE):
        worker = Worker(command, self.folder, {"KEY": key, "LEASE": str(lease)})
        self.addCleanup(worker.kill)
        return worker

    def python(self, *arguments):
        return self.spawn([sys.executable, *arguments])

    def until_recorded(self, event, name, count=1):
        """Waits for that many occurrences of an event, and returns the process ID of the last."""
        poll(lambda: len(self.work.processes(event, name)) >= count, f"{event} {name}")
        return self.work.processes(event, name)[count - 1]

    def assert_runs(self, name, began=1, done=1):
        counts = {event: len(self.work.processes(event, name)) for event in ("began", "done")}
        self.assertEqual(counts, {"began": began, "done": done}, name)
