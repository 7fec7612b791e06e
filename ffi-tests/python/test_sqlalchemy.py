"""Tests everything that depends on SQLAlchemy: the records, the Alembic plugin, and @once in Flask and FastAPI.

The cases are in separate files, because they need the Python environment that has the frameworks. One process runs them
all, because its imports take as long as fifty cases.
"""

import json
import os
import subprocess
import unittest
from pathlib import Path

import wsgi_servers

from capi import LIBRARY, PATIENCE, ROOT

HERE = Path(__file__).resolve().parent
RUNNER = """
import gc, io, json, re, sys, unittest

gc.set_threshold(100_000)  # Fewer collections speed up the imports.
results, sys.stdout = sys.stdout, sys.stderr
for line in sys.stdin:
    module, classes = json.loads(line)
    loaded = [case for suite in unittest.defaultTestLoader.loadTestsFromModule(__import__(module)) for case in suite]
    output = io.StringIO()
    chosen = [case for case in loaded if re.match(classes, type(case).__name__)]
    result = unittest.TextTestRunner(output, buffer=True).run(unittest.TestSuite(chosen))
    print(json.dumps([bool(chosen) and result.wasSuccessful(), output.getvalue()]), file=results, flush=True)
"""
# Imports each adapter while the frameworks that it doesn't need are unavailable.
IMPORTS = """
import gc, os, sys

gc.disable()
sys.modules.update(dict.fromkeys("alembic django fastapi flask flask_login flask_wtf greenlet".split()))
sys.modules.update(dict.fromkeys("jinja2 sqlalchemy starlette".split()))

def load(part, *needs):
    for name in needs:
        del sys.modules[name]
    __import__(f"onceflight.{part}")

def load_in_child(*part):
    if not os.fork():
        load(*part)
        os._exit(0)
    assert os.wait()[1] == 0

load("wsgi")
load("asgi")
load_in_child("django", "django")
load("sqlalchemy", "sqlalchemy")
load_in_child("flask", "flask", "jinja2")
load("starlette", "starlette")
load("fastapi", "fastapi")
"""


def start(program, **options):
    if wsgi_servers.python() is None:
        raise unittest.SkipTest("no frameworks")
    environment = {**os.environ, "ONCEFLIGHT_LIBRARY": LIBRARY, "PYTHONPATH": f"{ROOT / 'python'}:{HERE}"}
    return subprocess.Popen([wsgi_servers.python(), "-c", program], env=environment, text=True, **options)


class Cases(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.runner = start(RUNNER, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        cls.addClassCleanup(cls.runner.communicate, timeout=PATIENCE)

    def check(self, module, classes=""):
        """Runs the classes whose names begin with a match of this pattern."""
        print(json.dumps([module, classes]), file=self.runner.stdin, flush=True)
        self.assertTrue(*json.loads(self.runner.stdout.readline() or '[false, "the runner has ended"]'))

    def test_alembic(self):
        self.check("alembic_cases")

    def test_records(self):
        self.check("records_cases")

    def test_flask(self):
        self.check("flask_cases")

    def test_flask_transactions_on_sqlite(self):
        self.check("flask_transaction_cases", "(?!.*(Postgres|Mysql))")

    def test_flask_transactions_on_postgres(self):
        self.check("flask_transaction_cases", ".*Postgres")

    def test_flask_transactions_on_mysql(self):
        self.check("flask_transaction_cases", ".*Mysql")

    def test_fastapi(self):
        self.check("fastapi_cases")

    def test_fastapi_dependencies(self):
        self.check("fastapi_dependency_cases")

    def test_flask_payments(self):
        self.check("flask_payment_cases")

    def test_fastapi_sessions(self):
        self.check("fastapi_session_cases")


class Packages(unittest.TestCase):
    def test_each_adapter_imports_only_its_own_framework(self):
        process = start(IMPORTS, stderr=subprocess.PIPE)
        _, output = process.communicate(timeout=PATIENCE)
        self.assertEqual(process.returncode, 0, output)


if __name__ == "__main__":
    unittest.main()
