#!/usr/bin/env bash
# Tests when a CMake project runs Cargo, and with which compiler. A script replaces Cargo, records its calls and builds
# a minimal library, so these tests take seconds. features.sh tests CMake with the real Cargo.
set -u
root=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work" || exit 2
unset DESTDIR LIBDIR MAKEFLAGS

# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

mkdir onceflight
cp -R "$root"/{CMakeLists.txt,Cargo.lock,Cargo.toml,build.rs,capi,include,packaging,src} onceflight
cat >CMakeLists.txt <<'END'
cmake_minimum_required(VERSION 3.16)
project(server C)
set(ONCEFLIGHT_INSTALL ON CACHE BOOL "")
add_subdirectory(onceflight)
END
printf '#include <stdlib.h>\nvoid onceflight_function(void) { abort(); }\n' >library.c
gcc -fPIC -c library.c && ar rcs libonceflight.a library.o &&
    gcc -shared -Wl,-soname,libonceflight.so.1 library.o -o libonceflight.so || exit 2
# Like Cargo, the script leaves an up-to-date library untouched.
cat >cargo <<END
#!/bin/bash
echo "\$*" >>"$work/calls"
[[ \$* == *"--profile dev"* ]] && profile=debug || profile=release
env | tr -s ' ' >"$work/environment"
while [[ \$1 != --target-dir ]]; do shift; done
mkdir -p "\$2/\$4/\$profile" && cp -pu "$work"/libonceflight.{a,so} "\$2/\$4/\$profile"
END
# The launcher stands in for ccache.
printf '#!/bin/sh\nexec "$@"\n' >launcher
chmod +x cargo launcher
mkdir "my tools" && ln -s "$(command -v gcc)" "my tools/gcc"

configure() { cmake -S . -B build -DONCEFLIGHT_CARGO="$work/cargo" -DCMAKE_INSTALL_PREFIX="$work/prefix" "$@"; }

# builds_once PATTERN: a build calls Cargo with matching arguments, and the installation that follows does not call it.
builds_once() {
    : >calls
    cmake --build build && grep -e "$1" calls && cmake --build build --target install && prints 1 grep -c '' calls
}
after() { "${@:2}" && builds_once "$1"; } # PATTERN COMMAND...
reconfiguring_builds_nothing() { : >calls && configure && cmake --build build && ! grep '' calls; }

# passes_compiler COMMAND RUST_TARGET VARIABLE=VALUE...: if CMake's compiler is the command, Cargo gets these variables.
passes_compiler() {
    local setting
    rm -rf compiler environment
    cmake -S . -B compiler -DONCEFLIGHT_CARGO="$work/cargo" -DCMAKE_C_COMPILER="$1" -DONCEFLIGHT_RUST_TARGET="$2" &&
        cmake --build compiler || return
    for setting in "${@:3}"; do grep -Fx "$setting" environment || return; done
}

check "the first build runs Cargo, and the installation does not" after --features=full configure
check "configuring again does not run Cargo" reconfiguring_builds_nothing
check "a changed source runs Cargo" after build touch onceflight/src/table/flight.rs
check "a new source runs Cargo" after build touch onceflight/src/new.rs
check "a changed lock file runs Cargo" after build touch onceflight/Cargo.lock
check "changed features run Cargo" after --features=redis,tls configure "-DONCEFLIGHT_FEATURES=redis;tls"
check "a changed profile runs Cargo" after "profile dev" configure -DONCEFLIGHT_CARGO_PROFILE=dev
check "the previous profile runs Cargo" after "profile release" configure -DONCEFLIGHT_CARGO_PROFILE=release
check "Cargo gets the compiler behind a launcher" passes_compiler "$work/launcher;gcc;-pipe" "" "CC=$work/launcher gcc -pipe"
check "the linker is the compiler, not its launcher" passes_compiler "$work/launcher;gcc;-D;NAME" some-target \
    "CC_some_target=$work/launcher gcc -D NAME" CARGO_TARGET_SOME_TARGET_LINKER=gcc
check "a compiler's path may contain a space" passes_compiler "$work/my tools/gcc;-pipe" "" "CC=$work/my tools/gcc"
report
