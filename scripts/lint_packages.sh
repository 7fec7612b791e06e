#!/usr/bin/env bash
# Runs rustfmt and clippy's default lints on the packages that no suite lints: lint_packages.sh
# This is not a step of `make test`, because the benchmarks need many more dependencies.
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}/lint

for package in bench examples/demo tests/fuzz tests/loom tests/shuttle; do
    manifest=$package/Cargo.toml
    cargo fmt --check --all --manifest-path "$manifest" # --all includes the adapter in tests/loom.
    # The methods in clippy.toml are disallowed only in the modules that deny that lint.
    cargo clippy --locked --manifest-path "$manifest" --all-targets --all-features -- -D warnings -A clippy::disallowed_methods
done
