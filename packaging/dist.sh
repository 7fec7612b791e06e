#!/usr/bin/env bash
# Builds the release artifacts in target/dist: packaging/dist.sh [RUST_TARGET...]
#
# glibc target   an archive with the program and the C library, a Debian package, and a wheel
# musl target    an archive with the statically linked program
#
# The default targets are the host, and also ARM64 and musl if their Rust targets and C compilers are installed.
# PROFILE selects the Cargo profile (default: release).
set -euo pipefail
cd "$(dirname "$0")/.."
cargo=${CARGO:-cargo} profile=${PROFILE:-release}
built=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dist=$built/dist
host=$(rustc --print host-tuple)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
max_program_bytes=15000000
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# tool_prefix TARGET: prints the prefix of Debian's cross tools, or nothing for the host's architecture.
tool_prefix() { [[ ${1%%-*} == "${host%%-*}" ]] || echo "${1%%-*}-linux-gnu-"; }

compiler_of() {
    if [[ $1 == *-musl ]]; then echo "${1%%-*}-linux-musl-gcc"; else echo "$(tool_prefix "$1")gcc"; fi
}

available() {
    local target
    echo "$host"
    for target in aarch64-unknown-linux-gnu "${host%%-*}-unknown-linux-musl"; do
        [[ $target != "$host" ]] || continue
        if [[ -d $(rustc --print target-libdir --target "$target") ]] && command -v "$(compiler_of "$target")" >/dev/null; then
            echo "$target"
        else
            echo "dist: skipping $target, which needs \`rustup target add $target\` and $(compiler_of "$target")" >&2
        fi
    done
}

release() (
    target=$1 from=$built/$profile name=onceflight-$version-$1
    build=("$cargo" build --locked --profile "$profile")
    CROSS_COMPILE=$(tool_prefix "$target")
    export CROSS_COMPILE
    if [[ $target != "$host" ]]; then
        from=$built/$target/$profile variable=${target//-/_}
        build+=(--target "$target")
        export "CC_$variable=$(compiler_of "$target")"
        # Rust ships its own musl, so any compiler for the target's architecture can link it.
        linker=CARGO_TARGET_${variable^^}_LINKER
        export "$linker=${!linker:-${CROSS_COMPILE}gcc}"
    fi

    "${build[@]}" --features cli --bin onceflight
    mkdir -p "$work/$name/bin"
    "${CROSS_COMPILE}strip" -o "$work/$name/bin/onceflight" "$from/onceflight"
    size=$(stat -c %s "$work/$name/bin/onceflight")
    [[ $profile != release ]] || ((size <= max_program_bytes)) || { echo "dist: the program has $size bytes, which exceeds the limit of $max_program_bytes" >&2 && exit 1; }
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
