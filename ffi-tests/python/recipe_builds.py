"""Compiles the edited programs of the recipe tests against the library under test."""

import atexit
import functools
import subprocess
import sys
import tempfile
from pathlib import Path

from capi import LIBRARY, ROOT

sys.path.append(str(ROOT / "scripts"))

import check_docs

BUILDS = tempfile.TemporaryDirectory()
atexit.register(BUILDS.cleanup)


@functools.cache
def build(language, program, *flags):
    """Compiles the program as the manual's checker does, and returns its command."""
    source = Path(tempfile.mkdtemp(dir=BUILDS.name), f"recipe.{language}")
    source.write_text(program, "utf-8")
    example = check_docs.Example(str(source), language, program, [], {"rusqlite"})
    compiler, command = check_docs.commands(example, source, Path(LIBRARY).absolute().parent)
    subprocess.check_call([*compiler, *flags])
    return command
