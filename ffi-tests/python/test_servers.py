"""Tests `run` and `@dedupe` under web servers, in a Celery worker and in a notebook's kernel."""

import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import unittest
from base64 import urlsafe_b64decode
from pathlib import Path

import wsgi_servers

from capi import LIBRARY, ROOT
from stores import PATIENCE, Thread
from support import until

HERE = Path(__file__).parent
USERS = ("ada", "bob", "cy", "dora")


class ProcessCase(unittest.TestCase):
    """Provides a temporary folder, and starts processes that are killed after the test."""

    def setUp(self):
        if wsgi_servers.python() is None:
            self.skipTest("no servers")
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)

    def start(self, *command, **environment):
        """Starts a program in its own process group, because some servers leave workers behind."""
        variables = {"ONCEFLIGHT_LIBRARY": LIBRARY, "PYTHONPATH": f"{ROOT / 'python'}:{HERE}", **environment}
        program = str(Path(wsgi_servers.python()).parent / command[0])
        with open(self.folder / "output", "w") as output:
            process = subprocess.Popen(
                [program, *command[1:]],
                env={**os.environ, **variables},
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

        def stop():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        self.addCleanup(stop)
        return process


class Served(ProcessCase):
    """Serves an application of dedupe_apps.py, and checks its responses."""

    framework = "flask"

    def serve(self, *command):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        (self.folder / "log").touch()
        process = self.start(
            *(part.replace("PORT", str(self.port)) for part in command),
            ONCEFLIGHT_TEST_PAGES=self.framework,
            ONCEFLIGHT_TEST_URL=f"sqlite:{self.folder}/once.db",
            ONCEFLIGHT_TEST_LOG=str(self.folder / "log"),
        )

        def is_listening():
            self.assertIsNone(process.poll(), (self.folder / "output").read_text())
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", self.port)) == 0

        until(is_listening, "the server's start")
        self.check()

    def get(self, path):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode(), response.headers.get_all("Set-Cookie", [])
        finally:
            connection.close()

    def check(self):
        """Checks that each visitor keeps its own session, and that all workers together run a stored key once."""
        visits = {user: Thread(self.get, f"/page?user={user}") for user in USERS}
        for user, visit in visits.items():
            status, text, cookies = visit.result()
            self.assertEqual((status, text), (200, "page"), (self.folder / "output").read_text())
            self.assertEqual([user_of(cookie) for cookie in cookies], [user])
        requests = [Thread(self.get, "/stored/report?user=ada") for _ in range(4)]
        self.assertEqual({each.result()[:2] for each in requests}, {(200, "report")})
        self.assertEqual((self.folder / "log").read_text().count("report"), 1)


def user_of(cookie):
    """Returns the user in a session cookie, which the frameworks sign but don't encrypt."""
    text = cookie.split("=", 1)[1].split(";")[0].strip('"').lstrip(".").split(".")[0].split(":")[0]
    return json.loads(urlsafe_b64decode(text + "=" * (-len(text) % 4)))["user"]


GUNICORN = ("gunicorn", "--bind", "127.0.0.1:PORT", "dedupe_apps:application")
UWSGI = (
    "uwsgi",
    "--http-socket",
    "127.0.0.1:PORT",
    "--master",
    "--processes",
    "2",
    "--wsgi-file",
    str(HERE / "dedupe_apps.py"),
)


class Flask(Served):
    def test_gunicorn(self):
        self.serve(*GUNICORN, "--workers", "2", "--preload")

    def test_gunicorn_threads(self):
        self.serve(*GUNICORN, "--threads", "8")

    def test_gunicorn_gevent(self):
        self.serve(*GUNICORN, "--worker-class", "gevent", "--workers", "2")

    def test_gunicorn_gevent_preloaded(self):
        """gevent patches the threads only after the tables have been created."""
        self.serve(*GUNICORN, "--worker-class", "gevent", "--workers", "2", "--preload")

    def test_uwsgi(self):
        """By default uWSGI forks in C and disables threads."""
        self.serve(*UWSGI)

    def test_uwsgi_threads(self):
        self.serve(*UWSGI, "--threads", "4")


class Django(Served):
    framework = "django"

    def test_gunicorn(self):
        self.serve(*GUNICORN, "--threads", "8")

    def test_uwsgi(self):
        self.serve(*UWSGI)


class Starlette(Served):
    framework = "starlette"

    def test_uvicorn(self):
        self.serve("uvicorn", "--port", "PORT", "dedupe_apps:application")

    def test_uvicorn_workers(self):
        self.serve("uvicorn", "--port", "PORT", "--workers", "2", "dedupe_apps:application")


class Jobs(ProcessCase):
    def test_celery_time_limit_affects_only_its_task(self):
        """The leader's soft time limit interrupts only its own task. The follower takes over and succeeds."""
        (self.folder / "queue").mkdir()
        (self.folder / "results").mkdir()
        environment = {"ONCEFLIGHT_TEST_FOLDER": str(self.folder)}
        self.start("celery", "-A", "celery_jobs", "worker", "--concurrency", "2", "--without-gossip", **environment)
        program = """
import celery_jobs as jobs, time
limited = jobs.report.apply_async(soft_time_limit=1)
while not jobs.os.path.exists(f"{jobs.folder}/runs"):
    time.sleep(0.01)
print(jobs.report.delay().get(timeout=60), "and", limited.get(timeout=60))
"""
        client = self.start("python", "-c", program, **environment)
        client.wait(PATIENCE)
        output = (self.folder / "output").read_text()
        self.assertIn("42 pages and no time", output)
        self.assertEqual((self.folder / "runs").read_text(), "xx")


KERNEL = """
import sys
from jupyter_client import KernelManager

manager = KernelManager(kernel_name="python3")
manager.start_kernel()
client = manager.blocking_client()
client.start_channels()
client.wait_for_ready(timeout=60)

def run(cell):
    output = []
    def note(message):
        content = message["content"]
        output.append(content.get("text") or content.get("evalue") or content.get("data", {}).get("text/plain") or "")
    client.execute_interactive(cell, timeout=60, output_hook=note)
    print("".join(output).strip())

cell = 'work = table.begin("report", timeout=1)\\npages = 42 / parts\\nwork.complete(b"")'
try:
    run("from onceflight import Table; table, parts = Table(), 0")
    run(cell)
    run("import onceflight._table.waits; parts, onceflight._table.waits.LOG_AFTER = 1, 0.01")
    run(cell)
    run("work.abandon()")
    run(cell + "; pages")
    run('await table.aio.run("page", lambda: "awaited")')
finally:
    manager.shutdown_kernel(now=True)
"""


class Notebook(ProcessCase):
    def test_failed_cell_is_diagnosed_and_can_be_run_again(self):
        (self.folder / "kernel.py").write_text(KERNEL)
        self.start("python", str(self.folder / "kernel.py")).wait(PATIENCE)
        output = (self.folder / "output").read_text()
        self.assertRegex(
            output, r"division by zero\n+.*the key 'report'.* A variable may still have that lead(.|\n)*42.0\n'awaited'"
        )


if __name__ == "__main__":
    unittest.main()
