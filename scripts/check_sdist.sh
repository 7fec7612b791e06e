#!/usr/bin/env bash
# Installs the Python package from its source distribution, as a user without a clone would.
#
# A deprecation warning fails the check, because a user's pip builds with the newest setuptools, which will eventually
# reject the deprecated usage.
set -euo pipefail
cd "$(dirname "$0")/.."
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/pip")
export CARGO_TARGET_DIR
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

python3 -m venv "$work/venv"
PATH=$work/venv/bin:$PATH
pip install -q build twine
python -m build --sdist python -o "$work" >"$work/output" 2>&1 || { cat "$work/output" && exit 1; }
if grep -A 20 DeprecationWarning "$work/output"; then exit 1; fi
pip wheel --no-cache-dir --wheel-dir "$work" "$work"/*.tar.gz
twine check --strict "$work"/*.tar.gz "$work"/*.whl
pip install "$work"/*.whl
cd /
python -c 'import onceflight; print("works", onceflight.library_version)'
