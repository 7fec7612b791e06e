"""Tests which versions of the C library the package accepts."""

import os
import subprocess
import sys
import unittest

import onceflight

from support import LIBRARY, PATIENCE, ROOT

# Imports the package with a library whose version number differs by the first argument.
IMPORT = """
import ctypes, os, sys

number = ctypes.CDLL(os.environ["ONCEFLIGHT_LIBRARY"]).onceflight_version_number() + int(sys.argv[1])
ctypes.CDLL.onceflight_version_number = staticmethod(lambda: number)
import onceflight
"""
PATCH = 1
MINOR = 1000


def import_package(difference):
    environment = dict(os.environ, ONCEFLIGHT_LIBRARY=LIBRARY, PYTHONPATH=str(ROOT / "python"))
    command = [sys.executable, "-c", IMPORT, str(difference)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=False)


class LibraryVersion(unittest.TestCase):
    def test_an_older_library_or_another_series_is_rejected(self):
        for difference in -PATCH, MINOR:
            self.assertIn(f"this package needs {onceflight.__version__}", import_package(difference).stderr)

    def test_a_later_patch_release_is_accepted(self):
        result = import_package(PATCH)
        self.assertEqual(result.returncode, 0, result.stderr)
