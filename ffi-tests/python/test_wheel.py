"""The wheel installs into a bare virtual environment, and works there without anything else."""

import os
import subprocess
import sys
import tempfile
import unittest
import venv
from pathlib import Path

from capi import LIBRARY, PATIENCE, ROOT

PROGRAM = """
import asyncio, importlib.metadata, os, onceflight
from onceflight import Table, _native

assert "ONCEFLIGHT_LIBRARY" not in os.environ
package = os.path.dirname(onceflight.__file__)
assert _native.PATH.startswith(package), _native.PATH
assert os.path.exists(os.path.join(package, "py.typed"))
assert importlib.metadata.metadata("onceflight")["License"] == "MIT OR Apache-2.0"
for folder in "_client", "_http", "_once/sqlalchemy", "_once/starlette":
    assert os.path.exists(os.path.join(package, folder, "__init__.py")), folder

async def work():
    return 2

with Table(completed_ttl=60) as table:
    assert table.run("k", lambda: 1) == 1
    assert table.run("k", lambda: 0) == 1
    assert asyncio.run(table.aio.run("a", work)) == 2
print("works", onceflight.__version__)
"""

# The program replaces setuptools, which may be missing, and which would not run on an unknown version of Python.
TAGS_OF_A_NEWER_PYTHON = """
import runpy, sys
from unittest.mock import Mock, patch

setuptools = Mock(Distribution=object, build_py=object, sdist=object, bdist_wheel=object)
for module in "", ".command.build_py", ".command.sdist", ".command.bdist_wheel":
    sys.modules["setuptools" + module] = setuptools
runpy.run_path(sys.argv[1])
command = setuptools.setup.call_args.kwargs["cmdclass"]["bdist_wheel"]()
command.bdist_dir = "."
with patch("sys.version_info", (3, 30, 0)):
    print(command.get_tag()[0])
"""


class Wheel(unittest.TestCase):
    def test_it_installs_and_works(self):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        with tempfile.TemporaryDirectory() as folder:
            dist = Path(folder) / "dist"
            self.check(
                ["sh", str(ROOT / "python" / "build_wheel.sh"), str(dist)],
                dict(environment, ONCEFLIGHT_LIBRARY=LIBRARY, PYTHON=sys.executable),
            )
            (wheel,) = dist.iterdir()
            versions = "cp310.cp311.cp312.cp313.cp314.cp315.cp39"  # sorted, and not PyPy's
            self.assertRegex(wheel.name, rf"^onceflight-[\d.]+-{versions}-none-(manylinux|linux|macosx)\w+\.whl$")

            bare = Path(folder) / "venv"
            venv.create(bare, with_pip=True)
            environment.pop("ONCEFLIGHT_LIBRARY", None)
            python = str(bare / "bin" / "python")
            self.check([python, "-m", "pip", "uninstall", "-qy", "setuptools", "wheel"], environment)
            self.check([python, "-m", "pip", "install", "-q", "--no-index", "--no-deps", wheel], environment)
            out = self.check([python, "-c", PROGRAM], environment, cwd=folder)
            self.assertEqual(out, "works 0.3.0\n")

    def test_it_has_the_tag_of_the_interpreter_that_builds_it(self):
        with tempfile.TemporaryDirectory() as folder:
            command = [sys.executable, "-c", TAGS_OF_A_NEWER_PYTHON, str(ROOT / "python" / "setup.py")]
            tags = self.check(command, os.environ, cwd=folder)
        self.assertIn("cp330", tags.strip().split("."))

    def check(self, command, environment, **options):
        done = subprocess.run(
            command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
            timeout=10 * PATIENCE, **options,
        )  # fmt: skip
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout


if __name__ == "__main__":
    unittest.main()
