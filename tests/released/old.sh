#!/usr/bin/env bash
# old.sh CARGO ARGUMENT...: runs cargo on the first release, with released.rs as an example. The output goes to
# released/target in the target directory. Compiled dependencies are shared with the current build.
# old.sh --of COMMIT CARGO ARGUMENT...: builds a later release, without the example, in released-COMMIT/target.
set -euo pipefail
cd "$(dirname "$0")/../.."
released=31359f1 name=released
if [[ $1 == --of ]]; then
    released=$2 name=released-$2
    shift 2
fi
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
old=$target/$name
mkdir -p "$target"
exec 9>"$target/released.lock" # Several tests may run this script concurrently.
flock 9
if [[ ! -e $old/complete ]]; then
    if ! git cat-file -e "$released^{commit}" 2>/dev/null; then
        echo "released: commit $released is missing, and the current version is compared with it." >&2
        echo "released: this is a shallow clone, or not a clone; run git fetch --unshallow" >&2
        exit 1
    fi
    rm -rf "$old"
    mkdir -p "$old"
    git archive "$released" | tar -x -C "$old"
    # Use the current profile, so that compiled dependencies can be reused.
    sed -i '/^\[profile/,$d' "$old/Cargo.toml"
    sed -n '/^\[profile/,$p' Cargo.toml >>"$old/Cargo.toml"
    # Give the release its own version. Otherwise cargo would mistake its artifacts for those of the current code.
    sed -i '/^name = "onceflight"$/{n;s/^version.workspace.*/version = "0.1.0"/;s/^version = "[0-9.]*/&+'"$name"'/}' "$old"/Cargo.{toml,lock}
    touch "$old/complete"
fi
if [[ $name == released ]]; then
    mkdir -p "$old/examples/released"
    cp tests/released/{dump,worker}.rs "$old/examples/released/"
    cp tests/released/released.rs "$old/examples/released/main.rs"
fi
cd "$old"
CARGO_BUILD_BUILD_DIR=$target CARGO_TARGET_DIR=$old/target cargo "$@"
