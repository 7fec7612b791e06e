#!/usr/bin/env bash
# Builds this checkout and the previous release with optimisation, and fails if a call has become slower: guard.sh
set -euo pipefail
cd "$(dirname "$0")/.."
release=181e1ff8
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
previous=$target/guard-$release

if [[ ! -e $previous ]]; then
    mkdir -p "$previous.partial"
    git archive "$release" | tar -x -C "$previous.partial"
    mv "$previous.partial" "$previous"
fi

# build CHECKOUT TARGET builds the C library and the Rust benchmarks.
build() {
    CARGO_TARGET_DIR=$2 make -C "$1" lib
    CARGO_TARGET_DIR=$2/bench cargo build --locked --release --example bench --manifest-path "$1/bench/Cargo.toml"
}

build "$PWD" "$target"
build "$previous" "$previous/target"
python3 -m bench.suite.guard "$previous"
