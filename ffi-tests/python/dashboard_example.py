"""Tests the dashboard in ``examples/``, and that a decorated function survives cloudpickle."""

import os
import pickle
import queue
import sys
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

import cloudpickle

from onceflight import Table, dedupe

from support import python

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "examples" / "dashboard"))
PATIENCE = 60


class Examples(unittest.TestCase):
    def folder(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return folder.name

    def test_dashboard_serves_the_cached_result_during_a_refresh(self):
        store = f"sqlite:{self.folder()}/dashboard.db"
        with mock.patch.dict(os.environ, DASHBOARD_STORE=store, DASHBOARD_FRESH_FOR="0.001"):
            import dashboard
        self.addCleanup(dashboard.table.close)
        rows, browser = queue.Queue(), dashboard.app.test_client()
        with mock.patch.object(dashboard, "query", side_effect=lambda _: rows.get(timeout=PATIENCE)) as query:
            rows.put(1)
            while query.call_count < 2:
                self.assertEqual(browser.get("/sales/north").json["sales"], 1)
            self.assertEqual([browser.get("/sales/north").json["sales"] for _ in range(5)], [1] * 5)
            self.assertEqual(query.call_count, 2)
            for sales in (2, 3):
                rows.put(sales)
                for renewal in [each for each in threading.enumerate() if each.name == "onceflight-renew"]:
                    renewal.join()
                if sales == 2:
                    self.assertEqual(browser.get("/sales/north").json["sales"], 2)

    def test_a_decorated_function_survives_cloudpickle(self):
        """Dask, Ray, Spark and joblib use cloudpickle to send the functions of a script or a notebook."""
        with Table(f"sqlite:{self.folder()}/once.db") as table:

            @dedupe(table, key=lambda day: day, scope="report")
            def report(day):
                return os.urandom(8)

            self.assertEqual(pickle.loads(cloudpickle.dumps(report))("May"), report("May"))
            pickle.loads(pickle.dumps(table)).close()

    def test_decorated_functions_run_in_a_new_process(self):
        """The function is sent with its globals, which include built-in functions of the library."""
        program = """if True:
            import pickle, sys
            for report in pickle.loads(bytes.fromhex(sys.argv[1])):
                print(report("May"))
        """
        with Table(f"sqlite:{self.folder()}/once.db", completed_ttl=3600) as table:
            keys = (None, lambda day: day)
            functions = [dedupe(table, key=key, scope="report")(lambda day: os.urandom(8).hex()) for key in keys]
            expected = "".join(report("May") + "\n" for report in functions)
            with python("-c", program, cloudpickle.dumps(functions).hex(), program=sys.executable) as process:
                self.assertEqual(process.communicate(timeout=PATIENCE), (expected, ""))


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]])
