#!/usr/bin/env bash
# Builds the README's program from the archive that crates.io would serve: check_crate.sh [--locked]
#
# The program gets the newest dependencies, as a user's would. With --locked, it gets those of our lock file.
set -euo pipefail
cd "$(dirname "$0")/.."
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/crate")
export CARGO_TARGET_DIR
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

rm -rf "$CARGO_TARGET_DIR/package"
cargo package --locked --allow-dirty --no-verify --package onceflight
tar -xzf "$CARGO_TARGET_DIR"/package/onceflight-*.crate -C "$work"
cargo new --vcs none "$work/program"
cp examples/demo/examples/threads.rs "$work/program/src/main.rs"
[[ ${1:-} != --locked ]] || cp Cargo.lock "$work/program"
cd "$work/program"
cargo add onceflight --path ../onceflight-*
cargo run
