#!/usr/bin/env bash
# Builds what a release has into target/dist: packaging/dist.sh [RUST_TARGET...]
#
# with glibc   an archive with the program and the C library, a Debian package, a wheel
# with musl    an archive with the program, linked statically
#
# Without arguments: this machine's target, and those of ARM64 and musl for which Rust and a C compiler are installed.
# PROFILE (release) is cargo's.
set -euo pipefail
cd "$(dirname "$0")/.."
cargo=${CARGO:-cargo} profile=${PROFILE:-release}
built=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dist=$built/dist
host=$(rustc --print host-tuple)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
most=15000000 # bytes of the program
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# tools_of TARGET: what Debian puts before the names of its tools.
tools_of() { [[ ${1%%-*} == "${host%%-*}" ]] || echo "${1%%-*}-linux-gnu-"; }

compiler_of() {
    if [[ $1 == *-musl ]]; then echo "${1%%-*}-linux-musl-gcc"; else echo "$(tools_of "$1")gcc"; fi
}

available() {
    local target
    echo "$host"
    for target in aarch64-unknown-linux-gnu "${host%%-*}-unknown-linux-musl"; do
        [[ $target != "$host" ]] || continue
        if [[ -d $(rustc --print target-libdir --target "$target") ]] && command -v "$(compiler_of "$target")" >/dev/null; then
            echo "$target"
        else
            echo "dist: $target is left out: it needs \`rustup target add $target\` and $(compiler_of "$target")" >&2
        fi
    done
}

release() (
    target=$1 from=$built/$profile name=onceflight-$version-$1
    build=("$cargo" build --locked --profile "$profile")
    CROSS_COMPILE=$(tools_of "$target")
    export CROSS_COMPILE
    if [[ $target != "$host" ]]; then
        from=$built/$target/$profile variable=${target//-/_}
        build+=(--target "$target")
        export "CC_$variable=$(compiler_of "$target")"
        # Rust brings musl along, and links it by any compiler for that processor.
        linker=CARGO_TARGET_${variable^^}_LINKER
        export "$linker=${!linker:-${CROSS_COMPILE}gcc}"
    fi

    "${build[@]}" --features cli --bin onceflight
    mkdir -p "$work/$name/bin"
    "${CROSS_COMPILE}strip" -o "$work/$name/bin/onceflight" "$from/onceflight"
    size=$(stat -c %s "$work/$name/bin/onceflight")
    [[ $profile != release ]] || ((size <= most)) || { echo "dist: the program has $size bytes, and may have $most" >&2 && exit 1; }
    install -D -m 644 packaging/onceflight.1 "$work/$name/share/man/man1/onceflight.1"
    install -D -m 644 packaging/completion.bash "$work/$name/share/bash-completion/completions/onceflight"
    install -D -m 644 -t "$work/$name/share/doc/onceflight" LICENSE-MIT LICENSE-APACHE
    packaging/notices.py "$work/$name/share/doc/onceflight/THIRD-PARTY-NOTICES.txt" --target "$target" \
        --package onceflight --package onceflight-c --features onceflight/cli

    if [[ $target == *-gnu ]]; then
        "${build[@]}" --package onceflight-c
        LIBDIR=lib packaging/install.sh "$work/$name" "$from" >/dev/null
        export CARGO_BUILD_TARGET=$target # This selects the crates in the licence notices.
        packaging/debian.sh "$from" "$dist"
        ONCEFLIGHT_LIBRARY=$from/libonceflight.so _PYTHON_HOST_PLATFORM=linux-${target%%-*} sh python/build_wheel.sh "$work/wheel"
        mv "$work"/wheel/*.whl "$dist"
    fi
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -czf "$dist/$name.tar.gz" "$name"
)

umask 022
targets=("$@")
(($#)) || mapfile -t targets < <(available)
rm -rf "$dist"
mkdir -p "$dist"
for target in "${targets[@]}"; do release "$target"; done
cd "$dist"
sha256sum onceflight* >SHA256SUMS
ls -l "$dist"
