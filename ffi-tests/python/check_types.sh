#!/usr/bin/env bash
# Checks typed_program.py with mypy --strict and pyright.
set -euo pipefail
cd "$(dirname "$0")/../.."
tools=${CARGO_TARGET_DIR:-target}/tools/bin
[[ -x $tools/pyright ]] || scripts/tools.sh --nightly

"$tools/mypy" --strict ffi-tests/python/typed_program.py
PYTHONPATH=$PWD/python "$tools/pyright" --pythonpath "$tools/python" ffi-tests/python/typed_program.py
