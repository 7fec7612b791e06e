"""Tests that the worker processes of joblib and Dask share results."""

import os
import subprocess
import unittest

from wsgi_servers import HERE, python

from capi import LIBRARY
from stores import ALL, Sqlite
from support import PATIENCE, ROOT


class Libraries(Sqlite, unittest.TestCase):
    def output(self, script, *arguments):
        if python() is None:
            self.skipTest("the packages could not be installed")
        environment = dict(os.environ, ONCEFLIGHT_LIBRARY=LIBRARY, PYTHONPATH=str(ROOT / "python"))
        command = [python(), str(HERE / script), *arguments]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=4 * PATIENCE)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def assert_each_call_runs_once(self, pool):
        self.assertEqual(
            sorted(self.output("pool_script.py", pool, self.url).split()), ["report-1", "report-2", "sales-3"]
        )

    @unittest.skipUnless(ALL, "needs packages-nightly.txt")
    def test_joblib_workers_share_results(self):
        self.assert_each_call_runs_once("joblib")

    @unittest.skipUnless(ALL, "needs packages-nightly.txt")
    def test_dask_processes_share_results(self):
        self.assert_each_call_runs_once("dask")

    @unittest.skipUnless(ALL, "needs packages-nightly.txt")
    def test_dask_distributed_workers_share_results(self):
        self.assert_each_call_runs_once("distributed")


if __name__ == "__main__":
    unittest.main()
