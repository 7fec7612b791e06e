#!/usr/bin/env bash
# Runs the tests of `make test-py`, which need only pytest: quick.sh LIBRARY_DIRECTORY PYTHON [--core]
#
# --core is for a library without stores and HTTP. If PYTEST names a pytest, nothing is installed.
set -euo pipefail
python=${2:?usage: quick.sh LIBRARY_DIRECTORY PYTHON [--core]}
ONCEFLIGHT_LIBRARY=$(realpath "$1")/libonceflight.so
export ONCEFLIGHT_LIBRARY
here=$(realpath "$(dirname "$0")")

if [[ ! ${PYTEST:-} ]]; then
    venv=$(mktemp -d)
    trap 'rm -rf "$venv"' EXIT
    "$python" -m venv "$venv"
    packages=(--constraint "$here/constraints.txt" pytest)
    # The versions in constraints.txt need Python 3.11.
    "$venv/bin/python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' || packages=(pytest==8.4.2 pluggy==1.6.0)
    "$venv/bin/pip" install -q --disable-pip-version-check --no-compile "${packages[@]}"
    PYTEST=$venv/bin/pytest
fi

tests=(test_{table,run,dedupe,cache,aio,fast_path,fast_arguments,snapshots,refresh,key_vectors}.py)
tests+=(test_{followers,sizes,weigher,collection,closed_loops,closed_tables,error_ttl,handles,builtins}.py)
[[ ${3:-} != --core ]] || tests+=(--core core_library.py)

# The other steps of a suite share its database servers.
unset "${!ONCEFLIGHT_TEST_@}"
cd "$here"
"$PYTEST" -q --tb=short "${tests[@]}"
