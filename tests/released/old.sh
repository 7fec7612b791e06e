#!/usr/bin/env bash
# old.sh CARGO ARGUMENT...: runs cargo on the released version, with released.rs as its example. What it builds goes to
# released/target in the target directory. Dependencies are those of today's build.
# old.sh --of COMMIT CARGO ARGUMENT...: the same for a later release, without the example, in released-COMMIT/target.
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
exec 9>"$target/released.lock" # several tests may come at once
flock 9
if [[ ! -e $old/complete ]]; then
    if ! git cat-file -e "$released^{commit}" 2>/dev/null; then
        echo "released: commit $released isn't here, which today's version is compared with." >&2
        echo "released: this is a shallow clone, or none: git fetch --unshallow" >&2
        exit 1
    fi
    rm -rf "$old"
    mkdir -p "$old"
    git archive "$released" | tar -x -C "$old"
    # With today's profile, dependencies are the same.
    sed -i '/^\[profile/,$d' "$old/Cargo.toml"
    sed -n '/^\[profile/,$p' Cargo.toml >>"$old/Cargo.toml"
    # With a version of its own, so are its files: else cargo takes them for today's, and tests would test the old one.
    sed -i '/^name = "onceflight"$/{n;s/^version.workspace.*/version = "0.1.0"/;s/^version = "[0-9.]*/&+'"$name"'/}' "$old"/Cargo.{toml,lock}
    touch "$old/complete"
fi
if [[ $name == released ]]; then
    mkdir -p "$old/examples/released"
    cp tests/released/{told,worker}.rs "$old/examples/released/"
    cp tests/released/released.rs "$old/examples/released/main.rs"
fi
cd "$old"
CARGO_BUILD_BUILD_DIR=$target CARGO_TARGET_DIR=$old/target cargo "$@"
