#!/usr/bin/env bash
# Installs the toolchains of the platform tests into target/platforms, from conda-forge, PyPI and Debian's sources.
# It also adds their targets to the active Rust toolchain.
# `scripts/setup.sh platforms` installs the Debian packages that this script needs. Finished parts are not repeated.
set -euo pipefail
# shellcheck source=scripts/platforms/environment.sh
. "$(dirname "$0")/environment.sh"
rust_targets=(aarch64-unknown-linux-gnu aarch64-apple-darwin x86_64-pc-windows-{gnu,msvc} x86_64-unknown-linux-musl)
musl_greenlet=greenlet==3.2.5

command -v micromamba >/dev/null ||
    { echo "toolchains: micromamba was not found; install it (https://mamba.readthedocs.io)" >&2 && exit 1; }

conda_create() { # PREFIX ARGUMENT...
    rm -rf "$1"
    micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:2}"
}

# write_program NAME COMMAND creates a program that appends its arguments to the command.
write_program() {
    printf '#!/bin/sh\nexec %s "$@"\n' "$2" >"$platforms/bin/$1"
    chmod +x "$platforms/bin/$1"
}

# Wine 8 lacks functions that pip needs with Python 3.12.
install_windows_python() {
    CONDA_OVERRIDE_WIN=10 conda_create "$platforms/windows-python" --platform win-64 python=3.11 pip
}

install_boost() { conda_create "$platforms/boost" libboost-headers=1.91.0; }

install_wine_prefix() {
    start_wine
    /usr/lib/wine/wine64 winecfg -v win10
    x86_64-w64-mingw32-gcc-posix -shared -O1 scripts/platforms/process_prng.c -ladvapi32 \
        -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll"
}

# No registry has a Python for musl, so this function builds one. It links Debian's static libffi, zlib and SQLite.
install_musl_python() (
    cd "$work"
    mkdir -p apt/lists/partial include lib
    # A private list of sources leaves the system's configuration unchanged.
    # shellcheck disable=SC2016 # apt expands these variables.
    apt-get indextargets --format 'deb-src $(REPO_URI) $(RELEASE) main' 'Origin: Debian' 'Component: main' | sort -u >apt/sources.list
    apt=(apt-get -qq -o Dir::Etc::SourceList="$work/apt/sources.list" -o Dir::Etc::SourceParts=- -o Dir::Cache="$work/apt"
        -o Dir::State::Lists="$work/apt/lists" -o APT::Sandbox::User="$(id -un)")
    "${apt[@]}" update
    "${apt[@]}" source --download-only --tar-only python3.11
    tar -xf python3.11_*.orig.tar.?z --strip-components 1

    multiarch=x86_64-linux-gnu
    cp /usr/include/{zlib,zconf,sqlite3}.h /usr/include/$multiarch/ffi{,target}.h include
    cp /usr/lib/$multiarch/lib{z,sqlite3}.a lib
    cp /usr/lib/$multiarch/libffi_pic.a lib/libffi.a
    musl-gcc -fPIC -c "$root/scripts/platforms/glibc_functions.c" -o lib/glibc_functions.o

    # Python's build would otherwise take musl-gcc for a glibc compiler, and search glibc's directories.
    # shellcheck disable=SC2016 # The pattern matches a dollar sign.
    sed -i 's/x86_64-linux-gnu$/x86_64-linux-musl/; s/MULTIARCH=$($CC --print-multiarch.*/MULTIARCH=/' configure
    sed -i 's/^\( *\)self.add_multiarch_paths()/\1pass/' setup.py
    cat >Modules/Setup.local <<END
*static*
_ctypes $(cd Modules && echo _ctypes/{_ctypes,callbacks,callproc,stgdict,cfield}.c) -lffi
_sqlite3 $(cd Modules && echo _sqlite/*.c) -lsqlite3
zlib zlibmodule.c -lz
END
    # musl gives threads 128 KiB of stack, which is too little for Python. Its images for Alpine raise that to 1 MiB.
    ./configure --quiet --prefix="$platforms/musl-python" --build=x86_64-linux-musl CC=musl-gcc \
        OPT="-O0 -DTHREAD_STACK_SIZE=0x100000" \
        CPPFLAGS="-I$work/include -DHAVE_FFI_PREP_CIF_VAR -DHAVE_FFI_PREP_CLOSURE_LOC -DHAVE_FFI_CLOSURE_ALLOC" \
        LDFLAGS="-L$work/lib" LIBS="$work/lib/glibc_functions.o" --disable-test-modules --without-ensurepip --without-pkg-config
    make --silent --jobs 2
    make --silent bininstall libinstall sharedinstall inclinstall COMPILEALL_OPTS='-x .' >/dev/null
)

# The host's pip installs the packages, because the musl Python lacks TLS and Wine lacks the host's pip configuration.
pip_install() { # SITE_PACKAGES ARGUMENT...
    "$platforms/zig/bin/pip" install --quiet --no-compile --python-version 3.11 --only-binary :all: --target "$@"
}

install_packages() { # SITE_PACKAGES WHEEL_TAG...
    local tags=("${@:2}")
    rm -rf "$1"
    pip_install "$1" "${tags[@]/#/--platform=}" --requirement scripts/platforms/packages.txt
}

install_windows_packages() { install_packages "$platforms/windows-python/Lib/site-packages" win_amd64; }

install_musl_packages() {
    local site_packages=$platforms/musl-python/lib/python3.11/site-packages
    install_packages "$site_packages" musllinux_1_{1,2}_x86_64
    # greenlet's musllinux_1_2 wheels crash on import, because Debian 12's musl 1.2.3 ignores their RELR relocations.
    rm -r "$site_packages"/greenlet*
    pip_install "$site_packages" --upgrade --platform=musllinux_1_1_x86_64 "$musl_greenlet"
}

# once FUNCTION [ARGUMENT] runs the function unless an earlier run has finished it with the same `inputs`.
once() {
    local stamp="$platforms/installed/$*"
    [[ ! -e $stamp || $(<"$stamp") != "${inputs-}" ]] || return 0
    rm -f "$stamp"
    echo "toolchains: $*"
    "$@"
    echo "${inputs-}" >"$stamp"
}

mkdir -p "$platforms"/{bin,installed}
zig="env CARGO_ZIGBUILD_PYTHON_PATH='$platforms/zig/bin/python' '$platforms/zig/bin/cargo-zigbuild' zig"
write_program musl-zig-cc "$zig cc -- -target x86_64-linux-musl -dynamic -fno-sanitize=all"
write_program musl-zig-c++ "$zig c++ -- -target x86_64-linux-musl -dynamic -fno-sanitize=all"
write_program macos-cc "$zig cc -- -target aarch64-macos.11.0 -fno-sanitize=all"
write_program macos-c++ "$zig c++ -- -target aarch64-macos.11.0 -fno-sanitize=all"
write_program zig-ar "$zig ar --"
# CMake supports an rpath on macOS only if this program reports a version that has one.
write_program sw_vers "sh -c 'echo 11.0'"
rustup target add "${rust_targets[@]}"
packaging/zig_tools.sh "$platforms/zig"
once install_windows_python
once install_boost
once install_wine_prefix
once install_musl_python
requirements=$(cat scripts/platforms/packages.txt ffi-tests/python/constraints.txt)
inputs=$requirements once install_windows_packages
inputs="$requirements $musl_greenlet" once install_musl_packages
