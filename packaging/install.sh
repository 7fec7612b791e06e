#!/bin/sh
# Installs the headers, the libraries, and the files that pkg-config and CMake use to find them.
#
#   packaging/install.sh PREFIX [BUILD_DIR]
#
# BUILD_DIR      contains libonceflight.so and libonceflight.a (default: target/release)
# LIBDIR         where the libraries go, absolute or relative to PREFIX (default: lib)
# DESTDIR        is prepended to every destination
# CROSS_COMPILE  is prepended to the names of binutils, for example aarch64-linux-gnu-
#
# No installed file contains PREFIX, so the installation can be moved.
set -eu
[ $# -ge 1 ] || { sed -n '2,/^set /s/^# \?//p' "$0" >&2 && exit 2; }
root=$(cd "$(dirname "$0")/.." && pwd)
from=${2:-$root/target/release}
tools=${CROSS_COMPILE:-}

prefix=$(realpath -ms "${1:-/}")
case ${LIBDIR:=lib} in
/*) libdir=$(realpath -ms "$LIBDIR") ;;
*) libdir=$(realpath -ms "$prefix/$LIBDIR") ;;
esac
to=${DESTDIR:-}$prefix
lib=${DESTDIR:-}$libdir
prefix_to_libdir=$(realpath -ms --relative-to="$prefix" "$libdir")
libdir_to_prefix=$(realpath -ms --relative-to="$libdir" "$prefix")

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml" | head -n 1)
soname=libonceflight.so.${version%%.*}
static_libs=$(cat "$root/packaging/static-libs")
cmake_static_libs=$(echo "$static_libs" | sed 's/-l//g; s/ /;/g')

readelf -d "$from/libonceflight.so" | grep -q "SONAME.*\[$soname\]" || {
    echo "$from/libonceflight.so doesn't have the soname $soname" >&2
    exit 1
}

# Programs need an rpath unless the loader searches LIBDIR. DESTDIR implies a package, whose
# maintainer is responsible for that.
rpath=
refresh=:
if [ -z "${DESTDIR:-}" ]; then
    if [ "$(id -u)" = 0 ] && ldconfig -v 2>/dev/null | grep -q "^$libdir:"; then refresh=ldconfig; else rpath=' -Wl,-rpath,${libdir}'; fi
fi

# fill TEMPLATE FILE: substitutes the template's placeholders.
fill() {
    sed -e "s|@VERSION@|$version|g" -e "s|@SONAME@|$soname|g" -e "s|@RPATH@|$rpath|g" \
        -e "s|@STATIC_LIBS@|$static_libs|g" -e "s|@CMAKE_STATIC_LIBS@|$cmake_static_libs|g" \
        -e "s|@PREFIX_TO_LIBDIR@|$prefix_to_libdir|g" -e "s|@LIBDIR_TO_PREFIX@|$libdir_to_prefix|g" \
        "$root/packaging/$1" >"$2"
    chmod 644 "$2"
}

mkdir -p "$to/include" "$lib/pkgconfig" "$lib/cmake/onceflight"
install -m 644 "$root"/include/onceflight* "$to/include"
install -D -m 644 -t "$to/share/onceflight" "$root/include/tsan.supp"

# The archive is merged into one object that exports only the C ABI, so that its copies of SQLite
# and of Rust's standard library cannot conflict with the program's. Section groups are dissolved
# because the final link would deduplicate them against those of another Rust archive, although
# their symbols are now local.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck disable=SC2046 # Each symbol is a separate word.
"${tools}ld" -r --gc-sections --force-group-allocation -o "$work/all.o" \
    $("${tools}nm" -D --defined-only "$from/libonceflight.so" | sed -n 's/.* T \(onceflight_\)/-u \1/p') "$from/libonceflight.a"
# ld keeps the undefined symbols of discarded code, and turns weak ones into strong ones. lld would
# then reject another archive's weak references to them. nm is not used here, because an older LLVM
# plugin aborts on the bitcode in this object.
readelf -sW "$work/all.o" | sed -n 's/.* UND \([^ ]\)/\1/p' >"$work/undefined"
"${tools}objcopy" --strip-debug -R .llvmbc -R .llvmcmd --strip-unneeded-symbols="$work/undefined" \
    --wildcard --keep-global-symbol='onceflight_*' "$work/all.o" "$work/onceflight.o"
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
$refresh
echo "onceflight $version is installed in $to"
