#!/usr/bin/env bash
# Runs the counters on openraft and PySyncObj: raft_examples.sh LIBRARIES, the directory that contains libonceflight.so.
#
# Each counter checks itself through a lost leader, an installed snapshot and a full restart, while its clients retry.
# Without sessions it has to count wrongly, which shows that the retries reach the log.
set -uo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
libraries=$(cd "${1:?usage: raft_examples.sh LIBRARIES}" && pwd) || exit 2
cd "$root" || exit 1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=scripts/checks.sh
. scripts/checks.sh

runs=5 # Each run has other elections, and its failures interrupt other requests.
limit="timeout 600"

counts_wrongly() { ! "$@" >"$work/control" 2>&1 && grep 'the count is wrong' "$work/control"; }

counter() { # NAME COMMAND...
    for _ in $(seq $runs); do check "$1" $limit "${@:2}"; done
    check "$1 without sessions" counts_wrongly $limit "${@:2}" --without-sessions
}

# The openraft example is outside the workspace, so the workspace's checks do not reach it.
package=examples/openraft_counter
manifest=(--manifest-path "$package/Cargo.toml")
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}/raft CARGO_PROFILE_DEV_DEBUG=false
check "openraft's format" cargo fmt --check "${manifest[@]}"
check "openraft's folders" scripts/check_folders.py $package
check "openraft's lints" cargo clippy --quiet --locked "${manifest[@]}" --example counter -- -D warnings
check "building openraft" cargo build --quiet --locked "${manifest[@]}" --example counter
counter openraft "$CARGO_TARGET_DIR/debug/examples/counter"
check "openraft's tests" $limit cargo test --quiet --locked "${manifest[@]}" --example counter

python3 -m venv "$work/python" || exit 1
check "installing PySyncObj" "$work/python/bin/pip" install --quiet --disable-pip-version-check pysyncobj
export PYTHONPATH=$root/python ONCEFLIGHT_LIBRARY=$libraries/libonceflight.so
counter PySyncObj "$work/python/bin/python" examples/pysyncobj_counter/main.py
report
