#!/usr/bin/env bash
# Compiles and links for macOS on ARM64, with zig: macos.sh [STEP...]. Nothing is run, because that needs a Mac.
#
# Apple's frameworks are available only in its SDK. The features that call them (tls, postgres and mysql) are
# therefore compiled, but not linked.
set -uo pipefail
# shellcheck source=scripts/platforms/environment.sh
. "$(dirname "$0")/environment.sh"
use_target aarch64-apple-darwin

# Static linking names the frameworks even if it uses none of their symbols, so empty stubs stand in for them.
for framework in $(grep -o 'framework,[A-Za-z]*' packaging/static-libs-macos | cut -d , -f 2); do
    mkdir -p "$work/frameworks/$framework.framework"
    printf -- '--- !tapi-tbd\ntbd-version: 4\ntargets: [ arm64-macos ]\ninstall-name: %s\n...\n' \
        "/System/Library/Frameworks/$framework.framework/Versions/A/$framework" \
        >"$work/frameworks/$framework.framework/$framework.tbd"
done
cmake_options=(-DCMAKE_SYSTEM_NAME=Darwin -DCMAKE_SYSTEM_VERSION=20 -DCMAKE_C_COMPILER=macos-cc -DCMAKE_CXX_COMPILER=macos-c++
    -DCMAKE_INSTALL_NAME_TOOL=true -DCMAKE_EXE_LINKER_FLAGS="-F$work/frameworks")

# loads_through_rpath PROGRAM DIRECTORY checks the load commands by which the program would find the library.
loads_through_rpath() {
    llvm-objdump --macho --private-headers "$1" >"$work/commands" &&
        grep -F 'name @rpath/libonceflight.1.dylib ' "$work/commands" && grep -F "path $2" "$work/commands"
}

links_with_pkg_config() {
    # shellcheck disable=SC2046 # Each flag is a separate word.
    macos-cc -Wall -Werror ffi-tests/install/program/user.c -o "$work/user" \
        $(PKG_CONFIG_LIBDIR=$work/prefix/lib/pkgconfig pkg-config --cflags --libs onceflight) &&
        loads_through_rpath "$work/user" "$work/prefix/lib "
}

step_compile() { check "the library compiles with all features" has_static_libs packaging/static-libs-macos; }

step_install() {
    check "make install" with_posix_tools make install PREFIX="$work/prefix" FEATURES="sqlite redis memcached http"
    check "pkg-config" links_with_pkg_config
    check "find_package" cmake_finds "$work/prefix" "${cmake_options[@]}"
    check "find_package sets the rpath" loads_through_rpath "$work/find/shared" "$work/prefix/lib "
}

step_cmake() {
    check "FetchContent" cmake_fetches "${cmake_options[@]}"
    check "FetchContent sets the rpath" loads_through_rpath "$work/fetch/shared" "$work/fetch/"
    check "CMake installs the dylib" test -f "$work/cmake/lib/libonceflight.dylib"
}

run_steps "compile install cmake" "$@"
