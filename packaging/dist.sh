#!/usr/bin/env bash
# Builds the release artifacts in target/dist: packaging/dist.sh [RUST_TARGET...]
#
# glibc target   an archive with the program and the C library, a Debian package, and a manylinux wheel
# musl target    an archive with the statically linked program and the C library, and a musllinux wheel
#
# zig compiles the C code and links, so that the glibc targets run on glibc 2.28 whichever version the host has.
# The default targets are the host, and also ARM64 and musl if their Rust targets and binutils are installed.
# PROFILE selects the Cargo profile (default: release).
set -euo pipefail
cd "$(dirname "$0")/.."
profile=${PROFILE:-release}
built=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dist=$built/dist
host=$(rustc --print host-tuple)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
max_program_bytes=15000000
# Fat LTO and a single codegen unit keep the program within that limit. Builds from source use settings that take less time.
export CARGO_PROFILE_RELEASE_LTO=fat
single_unit=(--config profile.release.package.onceflight.codegen-units=1)
oldest_glibc=2.28
tools=$built/zig
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# tool_prefix TARGET: prints the prefix of Debian's cross tools, or nothing for the host's architecture.
tool_prefix() { [[ ${1%%-*} == "${host%%-*}" ]] || echo "${1%%-*}-linux-gnu-"; }

available() {
    local target linker
    echo "$host"
    for target in aarch64-unknown-linux-gnu "${host%%-*}-unknown-linux-musl"; do
        [[ $target != "$host" ]] || continue
        linker=$(tool_prefix "$target")ld
        if [[ -d $(rustc --print target-libdir --target "$target") ]] && command -v "$linker" >/dev/null; then
            echo "$target"
        else
            echo "dist: skipping $target, which needs \`rustup target add $target\` and $linker" >&2
        fi
    done
}

# audit WHEEL TAG: fails unless the platform tag that auditwheel derives from the library is at most the given one.
audit() {
    local found
    found=$("$tools/bin/auditwheel" show --json "$1" | python3 -c 'import json, sys; print(json.load(sys.stdin)["overall_tag"])')
    echo "dist: auditwheel reports $found"
    [[ $found == manylinux_* ]] && printf '%s\n' "$found" "$2" | sort --check=quiet --version-sort ||
        { echo "dist: ${1##*/} does not conform to $2" >&2 && exit 1; }
}

release() (
    target=$1 arch=${1%%-*} from=$built/$1/$profile name=onceflight-$version-$1
    # CARGO_BUILD_TARGET selects the crates in the licence notices.
    export CARGO_BUILD_TARGET=$target CARGO_ZIGBUILD_PYTHON_PATH=$tools/bin/python
    CROSS_COMPILE=$(tool_prefix "$target")
    export CROSS_COMPILE
    if [[ $target == *-gnu ]]; then
        zig_target=$target.$oldest_glibc wheel_platform=linux-$arch
    else
        zig_target=$target wheel_platform=musllinux_1_2-$arch
    fi
    build=("$tools/bin/cargo-zigbuild" zigbuild --locked --profile "$profile" --target "$zig_target")

    "${build[@]}" "${single_unit[@]}" --features cli --bin onceflight
    mkdir -p "$work/$name/bin"
    "${CROSS_COMPILE}strip" -o "$work/$name/bin/onceflight" "$from/onceflight"
    size=$(stat -c %s "$work/$name/bin/onceflight")
    [[ $profile != release ]] || ((size <= max_program_bytes)) || { echo "dist: the program has $size bytes, which exceeds the limit of $max_program_bytes" >&2 && exit 1; }
    install -D -m 644 packaging/onceflight.1 "$work/$name/share/man/man1/onceflight.1"
    install -D -m 644 packaging/completion.bash "$work/$name/share/bash-completion/completions/onceflight"
    install -D -m 644 -t "$work/$name/share/doc/onceflight" LICENSE-MIT LICENSE-APACHE
    packaging/notices.py "$work/$name/share/doc/onceflight/THIRD-PARTY-NOTICES.txt" \
        --package onceflight --package onceflight-c --features onceflight/cli

    "${build[@]}" --config packaging/libraries.toml --package onceflight-c
    LIBDIR=lib packaging/install.sh "$work/$name" "$from" >/dev/null
    # The archive is unpacked elsewhere, so it keeps only the relative rpath.
    sed -i "s| -Wl,-rpath,$work/[^ ]*||" "$work/$name/lib/pkgconfig/onceflight.pc"
    [[ $target != *-gnu ]] || packaging/debian.sh "$from" "$dist"
    ONCEFLIGHT_LIBRARY=$from/libonceflight.so _PYTHON_HOST_PLATFORM=$wheel_platform sh python/build_wheel.sh "$work/wheel"
    # auditwheel can inspect a musllinux wheel only on a system with musl.
    [[ $target != *-gnu ]] || audit "$work"/wheel/*.whl "manylinux_${oldest_glibc/./_}_$arch"
    mv "$work"/wheel/*.whl "$dist"
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -czf "$dist/$name.tar.gz" "$name"
)

umask 022
targets=("$@")
(($#)) || mapfile -t targets < <(available)
rm -rf "$dist"
mkdir -p "$dist"
packaging/zig_tools.sh "$tools"
for target in "${targets[@]}"; do release "$target"; done
cd "$dist"
sha256sum onceflight* >SHA256SUMS
ls -l "$dist"
