"""Runs the Python tests: python3 run.py [--all] [pattern]

Without a pattern, each file of tests has a process, and four run at once: most tests wait. Without --all, those in
REPEATED and the wheel's are left out, which build a package or have the same done by one server more. So are
the repetitions over further stores and databases that ask for ALL of stores.py.
The library is $ONCEFLIGHT_LIBRARY, else target/release/libonceflight.so of this tree.
"""

import faulthandler
import os
import re
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
LIMIT = 300  # seconds a test: then every thread's stack is printed, and the run fails
AT_ONCE = 4
SLOW = 1  # seconds, from which on a test's time is told
REPEATED = re.compile(
    r"""test_wheel\.
    | test_django\.Controls
    | test_django\.KilledWorkers\.test_on_
    | test_(flask|fastapi)\.\w+\.test_workers_are_killed
    | test_framework_conformance\.(?!Frameworks\.test_flask$)
    | test_http_clients\..*test_urllib3_before_2
    | test_browser\w*\.
    | test_wsgi_conformance\..*test_waitress
    | test_asgi_conformance\..*test_(in_memory|hypercorn)
    | test_servers\.(?!Flask\.test_(gunicorn_threads|uwsgi)$|Starlette\.test_uvicorn$|Jobs|Notebook)
    | test_client_tracker\..*test_more_clients
    | test_[aw]sgi_servers\.(?!FlaskUnderGunicornOverSqlite|DjangoUnderGunicornThreadsOverPostgres|StarletteUnderUvicornOver)
    """,
    re.VERBOSE,
)


class Result(unittest.TextTestResult):
    def startTest(self, test):
        faulthandler.dump_traceback_later(LIMIT, exit=True)
        self.began = time.monotonic()
        super().startTest(test)

    def stopTest(self, test):
        super().stopTest(test)
        took = time.monotonic() - self.began
        if took >= SLOW:
            print(f"\n    DONE [{took:8.3f}s] python {test.id()}", flush=True)  # as cargo-nextest tells it


def tests(suite):
    for item in suite:
        if isinstance(item, unittest.TestSuite):
            yield from tests(item)
        else:
            yield item


def environment():
    """The frameworks and HTTP libraries that some files need: installed once for all."""
    sys.path.insert(0, str(HERE))
    import wsgi_servers

    found = wsgi_servers.python()
    return {"ONCEFLIGHT_TEST_WSGI_PYTHON": found} if found else {}


def in_processes(options):
    def run(file):
        extra = installed.result() if "wsgi_servers" in file.read_text(encoding="utf-8") else {}
        command = [sys.executable, __file__, *options, f"{file.stem}."]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "errors": "replace"}
        return subprocess.run(command, env=os.environ | extra, **output)

    codes = []
    with ThreadPoolExecutor(AT_ONCE + 1) as pool:
        installed = pool.submit(environment)
        for done in pool.map(run, sorted(HERE.glob("test_*.py"))):
            print(done.stdout, end="", flush=True)
            codes.append(done.returncode)
    return int(any(codes))  # a signal's is negative


def main(arguments):
    faulthandler.enable()
    # Tests start hundreds of processes, and each would compile the package anew.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    if "--all" in arguments:
        os.environ["ONCEFLIGHT_TEST_ALL"] = "1"
    patterns = [argument for argument in arguments if not argument.startswith("-")]
    if not patterns:
        return in_processes(arguments)
    sys.path.insert(0, str(HERE))
    import support  # a file's first import may be the package

    file = f"{patterns[0].partition('.')[0]}.py"
    files = file if "." in patterns[0] and file.startswith("test_") and (HERE / file).exists() else "test_*.py"
    found = [
        test
        for test in tests(unittest.defaultTestLoader.discover(str(HERE), files))
        if ("--all" in arguments or not REPEATED.match(test.id()))
        and all(pattern in f"{test.id()}." for pattern in patterns)  # a file that can't be imported ends there
    ]
    runner = unittest.TextTestRunner(verbosity=2 if "-v" in arguments else 1, resultclass=Result)
    result = runner.run(unittest.TestSuite(found))
    failed = len(result.failures) + len(result.errors) + len(result.unexpectedSuccesses)
    print(f"{result.testsRun - failed - len(result.skipped)} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
