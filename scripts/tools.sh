#!/usr/bin/env bash
# Installs pytest, Python's linters, and the packages that the Python tests need, into target/tools: tools.sh [REQUIREMENTS...]
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${CARGO_TARGET_DIR:-target}/tools
pinned="ruff==0.17.8 mypy==2.5.0 pytest==9.2.0 httpx==0.29.0 requests==2.34.2"
wanted=$(tr " " "\n" <<<"$pinned" && cat ffi-tests/python/packages.txt "$@")

[[ -x $tools/bin/python ]] || python3 -m venv "$tools"
touch "$tools/installed.txt"
grep -qvxFf "$tools/installed.txt" <<<"$wanted" || exit 0
# The tests import a small part of these packages. Compiling all of them would double the installation time.
"$tools/bin/python" -m pip install -q --disable-pip-version-check --no-compile -r <(echo "$wanted")
echo "$wanted" >>"$tools/installed.txt"
