"""Repeats tests of ``onceflight.requests`` with urllib3 1.26, which needs a process of its own."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from capi import PATIENCE


class Clients(unittest.TestCase):
    def test_urllib3_before_2(self):
        with tempfile.TemporaryDirectory() as folder:
            install = [sys.executable, "-m", "pip", "install", "-q", "--target", folder, "urllib3==1.26.20"]
            if subprocess.run(install, capture_output=True, timeout=5 * PATIENCE).returncode:
                self.skipTest("urllib3 1.26 can't be installed")
            done = subprocess.run(
                [sys.executable, "-m", "pytest", "client_cases.py::OverRequests", "client_timeouts.py::Threads"],
                cwd=Path(__file__).parent,
                env={**os.environ, "PYTHONPATH": folder},
                capture_output=True,
                text=True,
                timeout=5 * PATIENCE,
            )
        self.assertEqual(done.returncode, 0, done.stdout)
