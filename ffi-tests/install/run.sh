#!/usr/bin/env bash
# Installs the libraries, and builds programs against that installation with pkg-config and CMake, both shared and
# static: run.sh LIBRARIES, where LIBRARIES is the directory with the built libraries.
set -u
here=$(cd "$(dirname "$0")" && pwd)
root=$(dirname "$(dirname "$here")")
libraries=$(cd "${1:?where are the libraries?}" && pwd) || exit 2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
prefix=$work/opt/onceflight home=$work/home moved=$work/moved
home_lib=$home/lib/arch
unset DESTDIR LIBDIR
DESTDIR=$work "$root/packaging/install.sh" /opt/onceflight "$libraries" || exit 1
(cd "$work" && LIBDIR=$home_lib "$root/packaging/install.sh" ./unused/../home/ "$libraries") || exit 1
mv "$prefix" "$moved" # Moving the installation exposes any absolute path in it.
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml" | head -n 1)
soname=libonceflight.so.1
export PKG_CONFIG_LIBDIR=$moved/lib/pkgconfig
unset PKG_CONFIG_PATH LD_LIBRARY_PATH CMAKE_PREFIX_PATH CPATH LIBRARY_PATH

# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

is_installed() {
    ls "$moved"/include/onceflight{.h,.hpp,-async.hpp,-asio.hpp} &&
        cmp "$root/include/tsan.supp" "$moved/share/onceflight/tsan.supp" &&
        test -f "$moved/lib/libonceflight.a" && test ! -L "$moved/lib/$soname.$version" &&
        test "$(readlink -f "$moved/lib/libonceflight.so")" = "$(readlink -f "$moved/lib/$soname.$version")" &&
        test "$(readlink "$moved/lib/$soname")" = "$soname.$version" &&
        readelf -d "$moved/lib/libonceflight.so" | grep "SONAME.*\[$soname\]"
}

contains_prefix() { grep -rF -e /opt/onceflight -e "$work" "$moved/include" "$moved/lib/pkgconfig" "$moved/lib/cmake"; }
exports_other_symbols() { nm -g --defined-only "$moved/lib/libonceflight.a" | grep ' [A-Z] ' | grep -v ' onceflight_'; }
fails() { ! "$@"; }

# These check that a program prints the version, and whether it depends on the shared library.
runs() { prints "$version" "$1"; }
runs_shared() {
    LD_LIBRARY_PATH=$moved/lib ldd "$1" | grep "$moved/lib/$soname" && LD_LIBRARY_PATH=$moved/lib runs "$1"
}
runs_static() { ! ldd "$1" | grep onceflight && runs "$1"; }

# builds CHECK COMMAND...: compiles a program with the command, and passes it to the check.
builds() { "${@:2}" -Wall -Werror -o "$work/user" && "$1" "$work/user"; }

configure() { # BUILD_DIR WANTED_VERSION [PREFIX]
    cmake -S "$here/program" -B "$work/$1" -DCMAKE_PREFIX_PATH="${3:-$moved}" -DWANTED="$2"
}
cmake_builds_all() {
    configure build "$version" && cmake --build "$work/build" &&
        runs_shared "$work/build/shared" && runs_static "$work/build/static" && runs_shared "$work/build/cpp"
}
cmake_follows_symlink() { # Many systems link /lib to /usr/lib.
    mkdir "$work/system" && ln -s "$moved/lib" "$work/system/lib" && configure linked "" "$work/system" &&
        cmake --build "$work/linked" --target cpp && runs_shared "$work/linked/cpp"
}
cmake_honours_libdir() {
    cmake -S "$here/program" -B "$work/libdir" -Donceflight_DIR="$home_lib/cmake/onceflight" &&
        cmake --build "$work/libdir" --target shared && ldd "$work/libdir/shared" | grep "$home_lib/$soname"
}

# accepts REQUEST [PREFIX]: find_package accepts the installed version. A project without languages is faster to configure.
accepts() {
    rm -rf "$work/version" && mkdir "$work/version" &&
        printf 'cmake_minimum_required(VERSION 3.19)\nproject(user NONE)\nfind_package(onceflight %s REQUIRED)\n' "$1" \
            >"$work/version/CMakeLists.txt" &&
        cmake -S "$work/version" -B "$work/version/build" -DCMAKE_PREFIX_PATH="${2:-$moved}"
}

# accepts_as VERSION REQUEST: the same for a copy of the installation that states another version.
accepts_as() {
    rm -rf "$work/other" && cp -al "$moved" "$work/other" &&
        sed -i "s/\"$version\"/\"$1\"/" "$work/other/lib/cmake/onceflight/onceflight-config-version.cmake" &&
        accepts "$2" "$work/other"
}

runs_without_pkgconfig() { rm -r "$home_lib/pkgconfig" && runs "$1"; }

# links_beside_rust LINKER ARCHIVE ARCHIVE: both archives contain Rust's standard library.
links_beside_rust() {
    # shellcheck disable=SC2046 # Each flag is a separate word.
    builds runs gcc -fuse-ld="$1" -I"$moved/include" "$here/second_library/user.c" "${@:2}" $(cat "$root/packaging/static-libs")
}

# shares_sqlite_file PROGRAM: the file is intact after the program's first run, and a second run repeats no order.
shares_sqlite_file() (
    cd "$(mktemp -d -p "$work")" && ! ldd "$1" | grep onceflight && prints "ok, 20" "$1" && prints "ok, 20" "$1"
)
cmake_shares_sqlite_file() {
    cmake -S "$here/own_sqlite" -B "$work/own_sqlite" -DCMAKE_PREFIX_PATH="$moved" && cmake --build "$work/own_sqlite" &&
        shares_sqlite_file "$work/own_sqlite/shop"
}

check "all files are installed" is_installed
check "no file contains the prefix" fails contains_prefix
check "the archive exports only the C ABI" fails exports_other_symbols
check "pkg-config version" prints "$version" pkg-config --modversion onceflight
c=$here/program/user.c flags=(pkg-config --cflags --libs onceflight)
# shellcheck disable=SC2046 # Each flag is a separate word.
{
    check "pkg-config shared" builds runs_shared gcc "$c" $("${flags[@]}")
    check "pkg-config C++" builds runs_shared g++ -std=c++17 "${c}pp" $("${flags[@]}")
    # The linker prefers the shared library if both exist, so the archive has to be named.
    check "pkg-config static" builds runs_static \
        gcc "$c" $("${flags[@]}" --static | sed 's/-lonceflight/-l:libonceflight.a/')
    check "a fully static program" builds runs gcc -static "$c" $("${flags[@]}" --static)
    check "the archive shares a file with the program's SQLite" builds shares_sqlite_file \
        gcc -fuse-ld=lld -Wl,--gc-sections "$here/own_sqlite/shop.c" \
        $("${flags[@]}" --static | sed 's/-lonceflight/-l:libonceflight.a/') -lsqlite3
    # The manual's command must give a program that runs without LD_LIBRARY_PATH.
    check "a program runs without LD_LIBRARY_PATH" builds runs gcc "$c" $(PKG_CONFIG_LIBDIR=$home_lib/pkgconfig "${flags[@]}")
    check "a program runs without the pkgconfig directory" runs_without_pkgconfig "$work/user"
}
rustc --edition 2024 --crate-type staticlib -o "$work/libsecond.a" "$here/second_library/second.rs" || exit 1
for linker in bfd lld; do
    check "$linker, before another Rust archive" links_beside_rust $linker "$moved/lib/libonceflight.a" "$work/libsecond.a"
    check "$linker, after another Rust archive" links_beside_rust $linker "$work/libsecond.a" "$moved/lib/libonceflight.a"
done
check "CMake shared, static, C++" cmake_builds_all
check "CMake's static target shares a file with the program's SQLite" cmake_shares_sqlite_file
check "CMake without a version" configure any ""
check "CMake through a symlink" cmake_follows_symlink
check "CMake with LIBDIR" cmake_honours_libdir
check "CMake compares versions as numbers" accepts_as 0.3.10 0.3.9
check "CMake rejects an earlier series" fails accepts_as 0.3.10 0.2.9
check "CMake rejects a newer version" fails accepts 99.0
for range in 0.0.1...99 "0.0.1...$version" "$version...<99"; do check "CMake accepts $range" accepts "$range"; done
for range in "0.1...<$version" 0.1...0.1.0 98...99; do check "CMake rejects $range" fails accepts "$range"; done
check "rebuilds" "$here/rebuilds.sh"
report
