#!/usr/bin/env bash
# Runs `cargo nextest` with these arguments: nextest.sh ARGUMENT...
#
# The first call installs the pinned version in target/nextest, unless the PATH already has that version or a later one.
set -euo pipefail
cd "$(dirname "$0")/.."
# This version builds from fewer crates than later ones.
version=0.9.100
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/nextest")
PATH=$prefix/bin:$PATH

installed=$(cargo-nextest nextest --version 2>/dev/null | awk 'NR == 1 { print $2 }') || installed=0
if ! printf '%s\n' "$version" "$installed" | sort --version-sort --check=quiet; then
    # nextest mostly waits for tests, so an optimised build would cost minutes and save nothing.
    CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false \
        env -u CARGO_TARGET_DIR -u RUSTC_WORKSPACE_WRAPPER \
        cargo install --force --locked --debug --no-default-features --root "$prefix" "cargo-nextest@$version"
fi
exec cargo-nextest nextest "$@"
