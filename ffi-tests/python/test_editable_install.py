"""Tests that a type checker finds the package after `pip install --editable`."""

import os
import shutil
import subprocess
import sys
import venv

import pytest

from capi import ROOT

PROGRAM = "import onceflight; reveal_type(onceflight.Table())"


@pytest.mark.nightly
def test_mypy_finds_an_editable_install(tmp_path):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "MYPY"))}

    def run(*command):
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    source = shutil.copytree(ROOT / "python", tmp_path / "source")  # pip writes into the source tree.
    venv.create(tmp_path / "venv", with_pip=True)
    python = tmp_path / "venv/bin/python"
    run(python, "-m", "pip", "install", "--editable", source)
    del environment["ONCEFLIGHT_LIBRARY"]
    run(python, "-c", "import onceflight; onceflight.Table()")
    assert "onceflight.table.Table" in run(sys.executable, "-m", "mypy", "--python-executable", python, "-c", PROGRAM)
