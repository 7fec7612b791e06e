#!/usr/bin/env bash
# Reports each dependency in the public API whose newest release Cargo.toml excludes.
#
# `cargo add` selects the newest release. If onceflight excludes it, the user's project either does not resolve, or has
# two copies of the crate whose types do not match.
set -uo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

# The types or traits of these crates appear in public signatures.
in_signatures=(bytes crossbeam-channel http http-body mysql postgres rusqlite tower-layer tower-service ureq)
# These crates have global or per-request state that the library has to share with the program.
with_shared_state=(axum log metrics rayon-core tokio tracing)

# The program's lock file has the newest versions that onceflight allows, whichever version of Rust they need.
export CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS=allow
cd "$work" && cargo new --quiet --vcs none program &&
    cargo add --quiet --manifest-path program/Cargo.toml onceflight --path "$root" --features rayon,stores,telemetry,ureq &&
    cargo tree --quiet --manifest-path program/Cargo.toml --package onceflight --depth 1 --prefix none >allowed || exit 2

allows_newest() { # CRATE
    local newest
    # The line is "version: 1.2.0", or "version: 1.2.0 (latest 1.3.0)" if the latest release needs a newer Rust.
    newest=$(cargo info --quiet --color never "$1" | sed -nE 's/^version: (.*latest )?([^ )]+).*/\2/p')
    [[ $newest ]] || return
    grep -Fx "$1 v$newest" allowed || { echo "the newest release is $newest, but Cargo selects $(grep "^$1 " allowed)" && false; }
}

for crate in "${in_signatures[@]}" "${with_shared_state[@]}"; do check "$crate" allows_newest "$crate"; done
report
