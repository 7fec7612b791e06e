"""Reads the programs that these tests run from the manual and its examples."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TEXT = (ROOT / "docs/http/clients.md").read_text("utf-8")
EXAMPLES = ROOT / "examples/http_clients"


def program(file_name):
    """Returns the code block whose first line is a comment with this name."""
    (code,) = re.findall(rf"^(?:#|//) {re.escape(file_name)}\n(.*?)^```$", TEXT, re.MULTILINE | re.DOTALL)
    return code


def example(file_name):
    return (EXAMPLES / file_name).read_text("utf-8")
