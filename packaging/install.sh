#!/bin/sh
# Installs the headers, the libraries, and what pkg-config and CMake need to find them.
#
#   packaging/install.sh PREFIX [LIB_DIR]
#
# LIB_DIR (target/release) holds libonceflight.so and libonceflight.a. $DESTDIR, if set, is put before PREFIX. Nothing that is
# installed names PREFIX, so it can be moved afterwards. Programs that pkg-config builds find the library where the system's
# loader doesn't look, unless there is a DESTDIR: a package's files go where it does. $CROSS_COMPILE is put before the names of
# tools, for another processor.
set -eu
[ $# -ge 1 ] || { sed -n 2,9p "$0" >&2 && exit 2; }
root=$(cd "$(dirname "$0")/.." && pwd)
to=${DESTDIR:-}$1
from=${2:-$root/target/release}
tools=${CROSS_COMPILE:-}

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml" | head -n 1)
soname=libonceflight.so.${version%%.*}
static_libs=$(cat "$root/packaging/static-libs")
cmake_static_libs=$(echo "$static_libs" | sed 's/-l//g; s/ /;/g')

readelf -d "$from/libonceflight.so" | grep -q "SONAME.*\[$soname\]" || {
    echo "$from/libonceflight.so doesn't have the soname $soname" >&2
    exit 1
}

# The loader of a system that has PREFIX/lib in its list learns of the library. Elsewhere programs have to name the place.
rpath=
if [ -z "${DESTDIR:-}" ]; then
    if [ "$(id -u)" = 0 ] && ldconfig -v 2>/dev/null | grep -q "^$1/lib:"; then refresh=ldconfig; else rpath=' -Wl,-rpath,${libdir}'; fi
fi

fill() { # TEMPLATE FILE
    sed -e "s|@VERSION@|$version|g" -e "s|@SONAME@|$soname|g" -e "s|@STATIC_LIBS@|$static_libs|g" -e "s|@RPATH@|$rpath|g" \
        -e "s|@CMAKE_STATIC_LIBS@|$cmake_static_libs|g" "$root/packaging/$1" >"$2"
    chmod 644 "$2"
}

lib=$to/lib
mkdir -p "$to/include" "$lib/pkgconfig" "$lib/cmake/onceflight"
install -m 644 "$root"/include/onceflight* "$to/include"

# The archive becomes one object that shows the C ABI alone. What else is in it, such as SQLite, doesn't meet the user's own.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck disable=SC2046 # symbols are words
"${tools}ld" -r --gc-sections -o "$work/all.o" $("${tools}nm" -D --defined-only "$from/libonceflight.so" | sed -n 's/.* T \(onceflight_\)/-u \1/p') \
    "$from/libonceflight.a"
"${tools}objcopy" --strip-debug -R .llvmbc -R .llvmcmd --wildcard --keep-global-symbol='onceflight_*' "$work/all.o" "$work/onceflight.o"
rm -f "$lib/libonceflight.a"
"${tools}ar" rcs "$lib/libonceflight.a" "$work/onceflight.o"
chmod 644 "$lib/libonceflight.a"
"${tools}strip" --strip-unneeded -o "$work/libonceflight.so" "$from/libonceflight.so"
install -m 755 "$work/libonceflight.so" "$lib/libonceflight.so.$version"
ln -sf "libonceflight.so.$version" "$lib/$soname"
ln -sf "$soname" "$lib/libonceflight.so"
fill onceflight.pc.in "$lib/pkgconfig/onceflight.pc"
fill onceflight-config.cmake.in "$lib/cmake/onceflight/onceflight-config.cmake"
fill onceflight-config-version.cmake.in "$lib/cmake/onceflight/onceflight-config-version.cmake"
${refresh:-:}
echo "onceflight $version is installed in $to"
