#!/usr/bin/env bash
# Runs the tests of the table and of the decorators on free-threaded Python 3.14:
# free_threaded.sh LIBRARY_DIRECTORY [TEST...]
#
# The interpreter is $FREE_THREADED_PYTHON, or python3.14t, or else conda-forge's, which micromamba installs in target/.
set -euo pipefail
ONCEFLIGHT_LIBRARY=$(realpath "$1")/libonceflight.so
export ONCEFLIGHT_LIBRARY
shift
cd "$(dirname "$0")/../.."

python=${FREE_THREADED_PYTHON:-$(command -v python3.14t || true)}
if [[ ! $python ]]; then
    prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/free-threaded")
    python=$prefix/bin/python
    [[ -x $python ]] || micromamba create -q -y -p "$prefix" --override-channels -c conda-forge python-freethreading=3.14
fi
PYTHONPATH=python "$python" -c 'import onceflight, sys; sys.exit("the GIL is enabled" if sys._is_gil_enabled() else 0)'

venv=$(mktemp -d)
trap 'rm -rf "$venv"' EXIT
"$python" -m venv "$venv"
"$venv/bin/pip" install -q --disable-pip-version-check --constraint ffi-tests/python/constraints.txt \
    pytest aiosqlite django fastapi flask httpx httpx2 'sqlalchemy[asyncio]'

(($#)) || set -- aio annotations cache copies dedupe default_key durations event_log event_pump fast_arguments fast_path \
    followers foreground_generators generators locks nothing_happened process refresh refresh_arguments run run_many \
    sessions settling sizes snapshots sqlite_wal stale store store_aio table typed_json unshareable_results waits weigher \
    closed_loops closed_tables collection error_ttl handles builtins
status=0
for name in "$@"; do
    "$venv/bin/pytest" -q "ffi-tests/python/test_$name.py" || status=1
done
exit $status
