"""Tests which versions of the C library the package accepts."""

import os
import subprocess
import sys
import unittest

import onceflight

from support import LIBRARY, PATIENCE, ROOT

# Imports a module with a library whose version number differs by the first argument.
IMPORT = """
import ctypes, os, sys

number = ctypes.CDLL(os.environ["ONCEFLIGHT_LIBRARY"]).onceflight_version_number() + int(sys.argv[1])
ctypes.CDLL.onceflight_version_number = staticmethod(lambda: number)
__import__(sys.argv[2])
"""
PATCH = 1
MINOR = 1000


def import_module(name, difference):
    environment = dict(os.environ, ONCEFLIGHT_LIBRARY=LIBRARY, PYTHONPATH=str(ROOT / "python"))
    command = [sys.executable, "-c", IMPORT, str(difference), name]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=False)


class LibraryVersion(unittest.TestCase):
    def test_another_series_is_rejected(self):
        self.assertIn("this package needs", import_module("onceflight", MINOR).stderr)

    def test_once_rejects_an_older_patch_release(self):
        result = import_module("onceflight.flask", -PATCH)
        self.assertIn(f"@once needs the C library of onceflight {onceflight.__version__}", result.stderr)

    def test_once_accepts_a_later_patch_release(self):
        result = import_module("onceflight.flask", PATCH)
        self.assertEqual(result.returncode, 0, result.stderr)

    def test_the_table_and_the_middleware_accept_an_older_patch_release(self):
        result = import_module("onceflight.wsgi", -PATCH)
        self.assertEqual(result.returncode, 0, result.stderr)
