#!/usr/bin/env python3
"""Runs the manual's code for SDKs and other HTTP clients against a mock: run.py LIBRARY_DIRECTORY [PACKAGE...]

The newest release of each package is installed alone with onceflight, because a shared environment would hide a missing
dependency.
"""

import os
import re
import subprocess
import sys
import tempfile
import traceback
import venv
from contextlib import closing
from pathlib import Path

import manual
from manual import ROOT
from mock_api import PATIENCE, MockApi, Reply

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "reqwest"
SDK_TESTS = {"openai": ["OpenAI", "AsyncOpenAI"], "anthropic": ["Anthropic", "AsyncAnthropic"], "stripe": ["Stripe"]}
PACKAGES = [*SDK_TESTS, "aiohttp", "reqwest"]
SDK_TIMEOUT = 900
# The programs inherit no other variable, so they cannot use the checkout, a proxy or a real account.
ENVIRONMENT = {"PATH": os.defpath}


def build_wheel(libraries, folder):
    variables = {"ONCEFLIGHT_LIBRARY": str(libraries / "libonceflight.so"), "PYTHON": sys.executable}
    subprocess.run(["sh", ROOT / "python/build_wheel.sh", folder], env=os.environ | variables, check=True)
    (wheel,) = folder.iterdir()
    return wheel


def install(package, wheel, folder):
    """Returns the interpreter of a new environment."""
    venv.create(folder, with_pip=True)
    python = folder / "bin/python"
    pip = [python, "-I", "-m", "pip", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "-q", "--no-compile", wheel, package], check=True)
    subprocess.run([*pip, "freeze"], check=True)
    return python


def build_reqwest_recipe(folder):
    (folder / "src").mkdir()
    (folder / "src/main.rs").write_text(manual.example("reqwest_client.rs"))
    (folder / "Cargo.toml").write_text('[workspace]\n\n[package]\nname = "recipe"\nedition = "2024"\n')
    commands = [
        ["add", "onceflight", "--path", ROOT],
        *(command.split() for command in re.findall(r"`cargo\s(add\s[^`]+)`", manual.example("README.md"))),
        ["add", "reqwest", "--no-default-features"],  # The mock needs no TLS, which takes minutes to compile.
        ["build", "--target-dir", TARGET, "--config", "profile.dev.debug=false"],
    ]
    for command in commands:
        subprocess.run(["cargo", "--quiet", *command], cwd=folder, check=True)
    return TARGET / "debug/recipe"


def check_recipe(command, folder):
    """Checks that both calls of a recipe share one request, and that an error status fails them."""
    with closing(MockApi()) as api:
        environment = ENVIRONMENT | {"API_URL": f"{api.url}/rates", "API_TOKEN": "ada"}
        for status, expected in (200, (0, "1.08 1.08\n")), (503, (1, "")):
            api.reply_with(Reply(status, ["1.08"]))
            ran = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=PATIENCE)
            assert (ran.returncode, ran.stdout) == expected, ran
            assert [request.headers["authorization"] for request in api.requests] == ["Bearer ada"], api.requests


def check(package, wheel, folder):
    if package == "reqwest":
        check_recipe([build_reqwest_recipe(folder)], folder)
    elif package == "aiohttp":
        check_recipe([install(package, wheel, folder), "-c", manual.example("aiohttp_client.py")], folder)
    else:
        command = [install(package, wheel, folder), ROOT / "ffi-tests/clients/sdks.py", *SDK_TESTS[package]]
        subprocess.run(command, env=ENVIRONMENT | {"HOME": str(folder)}, check=True, timeout=SDK_TIMEOUT)


def main():
    packages = sys.argv[2:] or PACKAGES
    if len(sys.argv) < 2 or not set(packages) <= set(PACKAGES):
        sys.exit(f"{__doc__}\nThe packages are {', '.join(PACKAGES)}.")
    failed = 0
    with tempfile.TemporaryDirectory() as scratch:
        wheel = build_wheel(Path(sys.argv[1]).resolve(), Path(scratch, "dist"))
        for package in packages:
            try:
                check(package, wheel, Path(tempfile.mkdtemp(dir=scratch)))
            except (AssertionError, subprocess.SubprocessError):
                failed += 1
                print(f"FAILED {package}\n{traceback.format_exc()}", flush=True)
    print(f"{len(packages) - failed} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
