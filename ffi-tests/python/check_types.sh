#!/usr/bin/env bash
# Checks typed_program.py with mypy --strict and pyright.
set -euo pipefail
cd "$(dirname "$0")/../.."
[[ -n ${ONCEFLIGHT_NEWEST_PACKAGES:-} ]] || scripts/tools.sh --newest
tools=${CARGO_TARGET_DIR:-target}/tools/bin

"$tools/mypy" --strict ffi-tests/python/typed_program.py
PYTHONPATH=$PWD/python "$tools/pyright" --pythonpath "$tools/python" ffi-tests/python/typed_program.py
