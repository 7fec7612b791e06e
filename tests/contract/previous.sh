#!/usr/bin/env bash
# previous.sh CHECKOUT: extracts the previous release from the git history into CHECKOUT, and builds its C library and
# the Rust adapter for `run.py --previous CHECKOUT`. The release has its own target directory, because its C library has
# the same file name as the current one.
set -euo pipefail
release=9efe5706
checkout=$(realpath -m "${1:?pass the directory to build in}")
cd "$(dirname "$0")/../.."
if ! git cat-file -e "$release^{commit}" 2>/dev/null; then
    echo "contract: commit $release is missing; in a shallow clone, run git fetch --unshallow" >&2
    exit 1
fi
# The files of another release would be mixed with these, and Cargo would take its build for an up-to-date one.
if [[ -e $checkout/Cargo.toml && ! -e $checkout/release-$release ]]; then
    echo "contract: $checkout holds another release; remove it first" >&2
    exit 1
fi
mkdir -p "$checkout"
touch "$checkout/release-$release"
git archive "$release" | tar -x -C "$checkout"
cp -p tests/contract/adapters/rust.rs "$checkout/tests/contract/adapters/"
cd "$checkout"
export CARGO_TARGET_DIR=$checkout/target
# tests/access needs the command and http_target.
cargo build --locked --package onceflight --package onceflight-c --all-features --lib --bins \
    --example contract_adapter --example http_target
