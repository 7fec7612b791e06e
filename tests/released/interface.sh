#!/usr/bin/env bash
# Builds this checkout, and compares its interface with that of the latest release: interface.sh [--accept | --record]
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
reference=$(mktemp -d)
trap 'rm -rf "$reference"' EXIT

scripts/tools.sh
# With a test among the targets, cargo selects the dependencies' features as in `make test`, and so reuses that build.
packages=(--quiet --locked --package onceflight --package onceflight-c --all-features)
cargo build "${packages[@]}" --lib --bins --test header
RUSTDOC=$PWD/scripts/rustdoc.sh RUSTDOCFLAGS='--cap-lints allow' SKIP_DOCTESTS=1 SCRATCH=$reference \
    cargo test "${packages[@]}" --doc
ONCEFLIGHT_LIBRARY=$target/debug/libonceflight.so PYTHONPATH=$PWD/python \
    "$target/tools/bin/python" tests/released/interface "$PWD" "$target/debug/onceflight" "$reference" "$@"
