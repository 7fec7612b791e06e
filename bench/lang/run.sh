#!/bin/sh
# Checks or records the cost of a call in Python relative to the fastest peer package.
#
#   run.sh --lib-dir DIR [--quick] (--guard | --record)
#
# DIR contains an optimised libonceflight.so. The packages in packages.txt are installed into a temporary virtual
# environment of $PYTHON (python3), which must be version 3.10 or newer. `make bench` runs all other comparisons.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
usage() { sed -n '2,7s/^# \?//p' "$0" >&2 && exit 2; }
lib_dir= quick= mode=
while [ $# -gt 0 ]; do
    case $1 in
    --lib-dir) lib_dir=$(cd "$2" && pwd) && shift 2 || exit 2 ;;
    --quick) quick=--quick && shift ;;
    --guard | --record) mode=$1 && shift ;;
    *) usage ;;
    esac
done
[ -n "$mode" ] || usage
[ -f "$lib_dir/libonceflight.so" ] || {
    echo "run.sh: there is no libonceflight.so in '$lib_dir'; pass its directory with --lib-dir" >&2
    exit 2
}

venv=$(mktemp -d)
trap 'rm -rf "$venv"' EXIT
trap 'exit 1' INT TERM
"${PYTHON:-python3}" -m venv "$venv"
"$venv/bin/python" -m pip install -q --disable-pip-version-check -r "$here/packages.txt"

cd "$root"
ONCEFLIGHT_LIBRARY=$lib_dir/libonceflight.so PYTHONPATH=$root/python "$venv/bin/python" -m bench.suite.guard $mode $quick
