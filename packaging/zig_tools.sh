#!/bin/sh
# Installs zig, cargo-zigbuild and auditwheel from PyPI into a virtual environment: packaging/zig_tools.sh DIRECTORY
set -eu
pinned="auditwheel==6.8.2 cargo-zigbuild==0.24.1 ziglang==0.17.1"
[ "$(cat "$1/installed.txt" 2>/dev/null)" != "$pinned" ] || exit 0
python3 -m venv "$1"
# shellcheck disable=SC2086 # Each package is a separate word.
"$1/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile $pinned
echo "$pinned" >"$1/installed.txt"
