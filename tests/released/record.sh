#!/usr/bin/env bash
# Builds 5f91736 from git, and records its interface and its stored formats: record.sh [interface | data]
set -euo pipefail
cd "$(dirname "$0")/../.."
here=$PWD/tests/released
release=5f91736
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
python=$target/tools/bin/python

# The release has its own target directory, because its C library would overwrite the current one.
source=$target/release-$release
if [[ ! -e $source ]]; then
    mkdir -p "$source.partial"
    git archive "$release" | tar -x -C "$source.partial"
    mv "$source.partial" "$source"
fi
source=$(realpath "$source")
in_release() { (cd "$source" && CARGO_TARGET_DIR=$source/target "$@"); }
packages=(--locked --package onceflight --package onceflight-c --all-features)
in_release cargo build "${packages[@]}" --lib --bins --test header
scripts/tools.sh
export ONCEFLIGHT_PROGRAM=$source/target/debug/onceflight ONCEFLIGHT_LIBRARY=$source/target/debug/libonceflight.so
export PYTHONPATH=$source/python:$here/formats

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if [[ ${1:-interface} == interface ]]; then
    # For documentation tests, cargo passes the compiled crate and its dependencies to rustdoc.
    printf '#!/bin/sh\nprintf "%%s\\n" "$@" >"%s"\n' "$work/arguments" >"$work/rustdoc"
    chmod +x "$work/rustdoc"
    RUSTDOC=$work/rustdoc in_release cargo test "${packages[@]}" --doc
    python3 "$here/record/rust_api.py" "$source" "$work/arguments" >"$work/snapshot.rs"
    python3 "$here/record/c_api.py" "$source" >"$work/declarations.h"
    mv "$work/snapshot.rs" "$here/api/"
    mv "$work/declarations.h" "$here/"
    "$python" "$here/interface.py" --write
fi

if [[ ${1:-data} == data ]]; then
    mkdir -p "$here/stored/$release"
    subjects=(program sessions tables views)
    for subject in "${subjects[@]}"; do
        scripts/servers.sh run "$python" -c "import $subject; $subject.write('$release')"
    done
    # The release must pass the checks that later versions have to pass.
    scripts/servers.sh run "$python" -m unittest "${subjects[@]}"
fi
