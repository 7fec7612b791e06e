#!/usr/bin/env bash
# previous.sh CHECKOUT: extracts the previous release from the git history into CHECKOUT, and builds its C library and
# the Rust adapter for `run.py --previous CHECKOUT`. The release has its own target directory, because its C library has
# the same file name as the current one.
set -euo pipefail
release=182a19cd
checkout=$(realpath -m "${1:?pass the directory to build in}")
cd "$(dirname "$0")/../.."
if ! git cat-file -e "$release^{commit}" 2>/dev/null; then
    echo "contract: commit $release is missing; in a shallow clone, run git fetch --unshallow" >&2
    exit 1
fi
mkdir -p "$checkout"
git archive "$release" | tar -x -C "$checkout"
cp -p tests/contract/adapters/rust.rs "$checkout/examples/contract_adapter.rs"
cd "$checkout"
export CARGO_TARGET_DIR=$checkout/target
cargo build --locked --package onceflight --package onceflight-c --all-features --lib
cargo rustc --locked --package onceflight --all-features --example contract_adapter -- --cfg previous_release
