#!/usr/bin/env bash
# Builds this checkout and the previous release with optimisation, and fails if a call has become slower: guard.sh
set -euo pipefail
cd "$(dirname "$0")/.."
release=9efe5706
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
previous=$target/guard-$release

if [[ ! -e $previous ]]; then
    mkdir -p "$previous.partial"
    git archive "$release" | tar -x -C "$previous.partial"
    mv "$previous.partial" "$previous"
fi

# Both libraries get this checkout's benchmarks, because ratios to different versions of a peer are not comparable.
rm -rf "$previous/bench"
mkdir "$previous/bench"
cp -Rp bench/{Cargo.toml,Cargo.lock,examples,src} "$previous/bench"

# build CHECKOUT TARGET [CARGO_OPTION...] builds the C library and the Rust benchmarks.
build() {
    CARGO_TARGET_DIR=$2 make -C "$1" lib
    CARGO_TARGET_DIR=$2/bench cargo build "${@:3}" --release --example bench --manifest-path "$1/bench/Cargo.toml"
}

build "$PWD" "$target" --locked
# Cargo adapts the copied lock file to the dependencies of that release, and keeps the versions of the peers.
build "$previous" "$previous/target"
python3 -m bench.suite.guard "$previous"
