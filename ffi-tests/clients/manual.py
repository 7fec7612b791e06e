"""Reads the programs that these tests run from the manual."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TEXT = (ROOT / "docs/http/clients.md").read_text("utf-8")


def program(file_name):
    """Returns the code block whose first line is a comment with this name."""
    (code,) = re.findall(rf"^(?:#|//) {re.escape(file_name)}\n(.*?)^```$", TEXT, re.MULTILINE | re.DOTALL)
    return code
