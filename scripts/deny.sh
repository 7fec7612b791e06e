#!/usr/bin/env bash
# Checks the dependencies against deny.toml: deny.sh CHECK..., such as `licenses` or `advisories`.
#
# The first call installs the pinned cargo-deny in target/deny, unless the PATH already has one.
set -euo pipefail
cd "$(dirname "$0")/.."
version=0.19.0
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/deny")
PATH=$prefix/bin:$PATH

if ! command -v cargo-deny >/dev/null; then
    if command -v micromamba >/dev/null; then
        micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "cargo-deny=$version"
    else
        cargo install --locked --root "$prefix" "cargo-deny@$version"
    fi
fi
cargo deny --locked --workspace check "$@"
