#!/usr/bin/env bash
# Builds programs against an installation alone, by pkg-config and by CMake, shared and static: run.sh LIBRARIES, the
# directory where they were built.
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
LIBDIR=$home_lib "$root/packaging/install.sh" "$home" "$libraries" || exit 1
mv "$prefix" "$moved" # a path that doesn't move with it is noticed
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml" | head -n 1)
soname=libonceflight.so.${version%%.*}
export PKG_CONFIG_LIBDIR=$moved/lib/pkgconfig
unset PKG_CONFIG_PATH LD_LIBRARY_PATH CMAKE_PREFIX_PATH CPATH LIBRARY_PATH

# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

in_place() {
    test -f "$moved/include/onceflight.h" && test -f "$moved/include/onceflight.hpp" &&
        cmp "$root/include/tsan.supp" "$moved/share/onceflight/tsan.supp" &&
        test -f "$moved/lib/libonceflight.a" && test ! -L "$moved/lib/libonceflight.so.$version" &&
        test "$(readlink -f "$moved/lib/libonceflight.so")" = "$(readlink -f "$moved/lib/libonceflight.so.$version")" &&
        test "$(readlink "$moved/lib/$soname")" = "libonceflight.so.$version" &&
        readelf -d "$moved/lib/libonceflight.so" | grep "SONAME.*\[$soname\]"
}

names_a_place() { grep -rF -e /opt/onceflight -e "$work" "$moved/include" "$moved/lib/pkgconfig" "$moved/lib/cmake"; }
shows_more_than_the_c_abi() { nm -g --defined-only "$moved/lib/libonceflight.a" | grep ' [A-Z] ' | grep -v ' onceflight_'; }
fails() { ! "$@"; }

# The program tells the version, and needs the shared library or doesn't.
runs() { prints "$version" "$1"; }
runs_shared() {
    LD_LIBRARY_PATH=$moved/lib ldd "$1" | grep "$moved/lib/$soname" && LD_LIBRARY_PATH=$moved/lib runs "$1"
}
runs_static() { ! ldd "$1" | grep onceflight && runs "$1"; }

# built HOW COMMAND...: the program that the command makes runs so.
built() { "${@:2}" -Wall -Werror -o "$work/user" && "$1" "$work/user"; }

configure() { # BUILD_DIR WANTED_VERSION [PREFIX]
    cmake -S "$here/program" -B "$work/$1" -DCMAKE_PREFIX_PATH="${3:-$moved}" -DWANTED="$2"
}
by_cmake() {
    configure build "$version" && cmake --build "$work/build" &&
        runs_shared "$work/build/shared" && runs_static "$work/build/static" && runs_shared "$work/build/cpp"
}
through_a_link() { # as /lib is one to /usr/lib
    mkdir "$work/system" && ln -s "$moved/lib" "$work/system/lib" && configure linked "" "$work/system" &&
        cmake --build "$work/linked" --target cpp && runs_shared "$work/linked/cpp"
}
cmake_honours_libdir() {
    cmake -S "$here/program" -B "$work/libdir" -Donceflight_DIR="$home_lib/cmake/onceflight" &&
        cmake --build "$work/libdir" --target shared && ldd "$work/libdir/shared" | grep "$home_lib/$soname"
}

# links_beside_rust LINKER ARCHIVE ARCHIVE: both archives contain Rust's standard library.
links_beside_rust() {
    # shellcheck disable=SC2046 # Each flag is a separate word.
    built runs gcc -fuse-ld="$1" -I"$moved/include" "$here/second_library/user.c" "${@:2}" $(cat "$root/packaging/static-libs")
}

check "files in place" in_place
check "nothing names the prefix" fails names_a_place
check "the archive shows the C ABI alone" fails shows_more_than_the_c_abi
check "pkg-config version" prints "$version" pkg-config --modversion onceflight
c=$here/program/user.c flags=(pkg-config --cflags --libs onceflight)
# shellcheck disable=SC2046 # flags are words
{
    check "pkg-config shared" built runs_shared gcc "$c" $("${flags[@]}")
    check "pkg-config C++" built runs_shared g++ -std=c++17 "${c}pp" $("${flags[@]}")
    # The linker prefers a shared library where both are; naming the archive is the usual way around.
    check "pkg-config static" built runs_static \
        gcc "$c" $("${flags[@]}" --static | sed 's/-lonceflight/-l:libonceflight.a/')
    check "a wholly static program" built runs gcc -static "$c" $("${flags[@]}" --static)
    # As the manual says, with nothing in the environment.
    check "a program starts at once" built runs gcc "$c" $(PKG_CONFIG_LIBDIR=$home_lib/pkgconfig "${flags[@]}")
}
rustc --edition 2024 --crate-type staticlib -o "$work/libsecond.a" "$here/second_library/second.rs" || exit 1
for linker in bfd lld; do
    check "$linker, before another Rust archive" links_beside_rust $linker "$moved/lib/libonceflight.a" "$work/libsecond.a"
    check "$linker, after another Rust archive" links_beside_rust $linker "$work/libsecond.a" "$moved/lib/libonceflight.a"
done
check "CMake shared, static, C++" by_cmake
check "CMake without a version" configure any ""
check "CMake through a link" through_a_link
check "CMake with LIBDIR" cmake_honours_libdir
check "CMake refuses a later version" fails configure refused 99.0
report
