"""`run` and `@dedupe` where Python programs run: under web servers, in a Celery worker, in a notebook's kernel."""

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


class Place(unittest.TestCase):
    """A folder and a process that uses it."""

    def setUp(self):
        if wsgi_servers.python() is None:
            self.skipTest("no servers")
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)

    def start(self, *command, **environment):
        """With its own process group, since some servers leave workers behind."""
        found = {"ONCEFLIGHT_LIBRARY": LIBRARY, "PYTHONPATH": f"{ROOT / 'python'}:{HERE}", **environment}
        program = str(Path(wsgi_servers.python()).parent / command[0])
        with open(self.folder / "said", "w") as said:
            process = subprocess.Popen(
                [program, *command[1:]], env={**os.environ, **found}, stdout=said, stderr=said, start_new_session=True
            )

        def stop():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        self.addCleanup(stop)
        return process


class Served(Place):
    """The pages, under one server."""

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

        def listens():
            self.assertIsNone(process.poll(), (self.folder / "said").read_text())
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", self.port)) == 0

        until(listens, "that it listens")
        self.check()

    def ask(self, path):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode(), answer.headers.get_all("Set-Cookie", [])
        finally:
            connection.close()

    def check(self):
        """Nobody gets another's session, and all processes together run what a store is for once."""
        visits = {user: Thread(self.ask, f"/page?user={user}") for user in USERS}
        for user, visit in visits.items():
            status, text, cookies = visit.result()
            self.assertEqual((status, text), (200, "page"), (self.folder / "said").read_text())
            self.assertEqual([user_of(cookie) for cookie in cookies], [user])
        asked = [Thread(self.ask, "/stored/report?user=ada") for _ in range(4)]
        self.assertEqual({each.result()[:2] for each in asked}, {(200, "report")})
        self.assertEqual((self.folder / "log").read_text().count("report"), 1)


def user_of(cookie):
    """From a session that a framework has signed, and not encrypted."""
    text = cookie.split("=", 1)[1].split(";")[0].strip('"').lstrip(".").split(".")[0].split(":")[0]
    return json.loads(urlsafe_b64decode(text + "=" * (-len(text) % 4)))["user"]


GUNICORN = ("gunicorn", "--bind", "127.0.0.1:PORT", "pages:application")
UWSGI = (
    "uwsgi",
    "--http-socket",
    "127.0.0.1:PORT",
    "--master",
    "--processes",
    "2",
    "--wsgi-file",
    str(HERE / "pages.py"),
)


class Flask(Served):
    def test_gunicorn(self):
        self.serve(*GUNICORN, "--workers", "2", "--preload")

    def test_gunicorn_threads(self):
        self.serve(*GUNICORN, "--threads", "8")

    def test_gunicorn_gevent(self):
        self.serve(*GUNICORN, "--worker-class", "gevent", "--workers", "2")

    def test_gunicorn_gevent_preloaded(self):
        """The threads become green long after the tables were made."""
        self.serve(*GUNICORN, "--worker-class", "gevent", "--workers", "2", "--preload")

    def test_uwsgi(self):
        """As it comes: it forks in C, and has no threads."""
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
        self.serve("uvicorn", "--port", "PORT", "pages:application")

    def test_uvicorn_workers(self):
        self.serve("uvicorn", "--port", "PORT", "--workers", "2", "pages:application")


class Jobs(Place):
    def test_celery(self):
        """The soft time limit of one task ends its own work, and the other task gets its page."""
        (self.folder / "queue").mkdir()
        (self.folder / "results").mkdir()
        environment = {"ONCEFLIGHT_TEST_FOLDER": str(self.folder)}
        self.start("celery", "-A", "jobs", "worker", "--concurrency", "2", "--without-gossip", **environment)
        ask = """
import jobs, time
limited = jobs.report.apply_async(soft_time_limit=1)
while not jobs.os.path.exists(f"{jobs.folder}/runs"):
    time.sleep(0.01)
print(jobs.report.delay().get(timeout=60), "and", limited.get(timeout=60))
"""
        client = self.start("python", "-c", ask, **environment)
        client.wait(PATIENCE)
        said = (self.folder / "said").read_text()
        self.assertIn("42 pages and no time", said)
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
    said = []
    def note(message):
        content = message["content"]
        said.append(content.get("text") or content.get("evalue") or content.get("data", {}).get("text/plain") or "")
    client.execute_interactive(cell, timeout=60, output_hook=note)
    print("".join(said).strip())

cell = 'work = table.begin("report", timeout=1)\\npages = 42 / parts\\nwork.complete(b"")'
try:
    run("from onceflight import Table; table, parts = Table(), 0")
    run(cell)
    run("import onceflight._table.waits; parts, onceflight._table.waits.LONG = 1, 0.01")
    run(cell)
    run("work.abandon()")
    run(cell + "; pages")
    run('await table.aio.run("page", lambda: "awaited")')
finally:
    manager.shutdown_kernel(now=True)
"""


class Notebook(Place):
    def test_kernel(self):
        (self.folder / "kernel.py").write_text(KERNEL)
        self.start("python", str(self.folder / "kernel.py")).wait(PATIENCE)
        said = (self.folder / "said").read_text()
        self.assertRegex(
            said, r"division by zero\n+.*the key 'report'.* A variable may still have that lead(.|\n)*42.0\n'awaited'"
        )


if __name__ == "__main__":
    unittest.main()
