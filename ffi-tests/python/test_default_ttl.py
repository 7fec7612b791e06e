"""Tests that a stored result of an ``at_most_once`` table never expires, unless a TTL is set."""

import os
import subprocess
import sys
import tempfile
import unittest

from capi import ROOT
from support import onceflight

FAKETIME = str(ROOT / "tests/support/faketime.sh")
PAY = """
import logging, sys
from onceflight import Table

logging.basicConfig(stream=sys.stdout)
table = Table(sys.argv[1], at_most_once=True, completed_ttl=float(sys.argv[2]) if sys.argv[2:] else None)
for _ in range(3):
    table.run("order 7", lambda: print("charged"))
"""


class DefaultTtl(unittest.TestCase):
    def outputs(self, *ttl):
        """Returns the output of a paying program that runs now, in an hour and in two days."""
        with tempfile.TemporaryDirectory() as folder:
            program = [sys.executable, "-c", PAY, f"sqlite:{folder}/shop.db", *ttl]
            path = {**os.environ, "PYTHONPATH": os.path.dirname(os.path.dirname(onceflight.__file__))}
            return [
                subprocess.run(
                    [FAKETIME, "-f", when, *program], env=path, capture_output=True, text=True, check=True
                ).stdout
                for when in ("+0h", "+1h", "+48h")
            ]

    def test_result_never_expires(self):
        self.assertEqual(self.outputs(), ["charged\n", "", ""])

    def test_explicit_ttl_applies(self):
        self.assertEqual(self.outputs("86400"), ["charged\n", "", "charged\n"])
