#!/bin/sh
# Installs the headers, the libraries, and the files that pkg-config and CMake use to find them.
#
#   packaging/install.sh PREFIX [BUILD_DIR]
#
# BUILD_DIR      contains libonceflight.a, and libonceflight.so or libonceflight.dylib (default: target/release)
# LIBDIR         where the libraries go, absolute or relative to PREFIX (default: lib)
# DESTDIR        is prepended to every destination
# CROSS_COMPILE  is prepended to the names of binutils, for example aarch64-linux-gnu-
#
# The installed files find each other by relative paths, so the installation can be moved.
set -eu
[ $# -ge 1 ] || { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
root=$(cd "$(dirname "$0")/.." && pwd)
from=${2:-$root/target/release}
tools=${CROSS_COMPILE:-}

# macOS and BusyBox lack the options of GNU realpath, so the next two functions replace them.

# absolute PATH BASE: resolves the path against BASE, and removes `.` and `..` without following symbolic links.
absolute() {
    case $1 in /*) path=$1 ;; *) path=$2/$1 ;; esac
    printf '%s\n' "$path" | awk -F / '{
        for (i = 1; i <= NF; i++)
            if ($i == "..") sub("/[^/]*$", "", result)
            else if ($i != "" && $i != ".") result = result "/" $i
        print (result == "" ? "/" : result)
    }'
}

# relative FROM TO: prints the path from one absolute directory to another.
relative() {
    common=${1%/} destination=${2%/}/ up=
    while [ "${destination#"$common"/}" = "$destination" ]; do
        common=${common%/*} up=$up../
    done
    path=$up${destination#"$common"/}
    path=${path%/}
    printf '%s\n' "${path:-.}"
}

fail() {
    echo "onceflight: $*" >&2
    exit 1
}

install_elf_libraries() {
    readelf -d "$from/libonceflight.so" | grep -q "SONAME.*\[$soname\]" ||
        fail "$from/libonceflight.so doesn't have the soname $soname"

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
    # The marker tells src/ffi/file_locks.rs that the program's SQLite is another copy. A build without
    # SQLite has no marker, and one with the system's SQLite shares that copy.
    marker=.onceflight_private_sqlite
    if readelf -SW "$work/onceflight.o" | grep -qF $marker && ! grep -q '^sqlite3_' "$work/undefined"; then
        printf '\001' >"$work/marker"
        "${tools}objcopy" --update-section $marker="$work/marker" "$work/onceflight.o"
    fi
    rm -f "$lib/libonceflight.a"
    "${tools}ar" rcs "$lib/libonceflight.a" "$work/onceflight.o"
    chmod 644 "$lib/libonceflight.a"

    "${tools}strip" --strip-unneeded -o "$work/libonceflight.so" "$from/libonceflight.so"
    install -m 755 "$work/libonceflight.so" "$lib/$shared"
    ln -sf "$shared" "$lib/$soname"
    ln -sf "$soname" "$lib/libonceflight.so"
}

# The libraries are copied unchanged, so the dylib keeps the signature that the linker gave it.
install_macos_libraries() {
    install -m 644 "$from/libonceflight.a" "$lib/libonceflight.a"
    install -m 755 "$from/libonceflight.dylib" "$lib/$shared"
    ln -sf "$shared" "$lib/libonceflight.dylib"
}

# fill TEMPLATE FILE: substitutes the template's placeholders.
fill() {
    sed -e "s|@VERSION@|$version|g" -e "s|@SONAME@|$soname|g" -e "s|@SHARED@|$prefix_to_libdir/$shared|g" \
        -e "s|@STATIC@|$prefix_to_libdir/libonceflight.a|g" -e "s|@IMPLIB@||g" \
        -e "s|@RPATH@|$(printf '%s\n' "$rpath" | sed 's/[\\&|]/\\&/g')|g" \
        -e "s|@STATIC_OPTIONS@|$static_options|g" -e "s|@STATIC_LIBS@|$static_libs|g" \
        -e "s|@CMAKE_STATIC_LIBS@|$(echo "$static_libs" | tr ' ' ';')|g" \
        -e "s|@PREFIX_TO_LIBDIR@|$prefix_to_libdir|g" -e "s|@LIBDIR_TO_PREFIX@|$libdir_to_prefix|g" \
        "$root/packaging/$1" >"$2"
    chmod 644 "$2"
}

prefix=$(absolute "${1:-/}" "$PWD")
libdir=$(absolute "${LIBDIR:-lib}" "$prefix")
to=${DESTDIR:-}$prefix
lib=${DESTDIR:-}$libdir
prefix_to_libdir=$(relative "$prefix" "$libdir")
libdir_to_prefix=$(relative "$libdir" "$prefix")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml" | head -n 1)
abi=$(sed -n 's/^const ABI_VERSION: u32 = \(.*\);$/\1/p' "$root/build.rs")

if [ -e "$from/libonceflight.so" ]; then
    system=elf shared=libonceflight.so.$abi.$version soname=libonceflight.so.$abi
    static_libs=$(cat "$root/packaging/static-libs")
    static_options=-Wl,-z,nodelete # A plugin that contains the library must stay loaded.
elif [ -e "$from/libonceflight.dylib" ]; then
    system=macos shared=libonceflight.$abi.dylib soname=@rpath/libonceflight.$abi.dylib
    static_libs=$(cat "$root/packaging/static-libs-macos") static_options=
elif [ -e "$from/libonceflight.a" ]; then
    fail "$from has no shared library. If you set RUSTFLAGS on musl, add -Ctarget-feature=-crt-static. On Windows, use CMake."
else
    fail "$from has no libraries. Run \`make lib\` as a user who has Cargo."
fi

# Programs need an rpath unless the loader searches LIBDIR. DESTDIR implies a package, whose maintainer is responsible
# for that, but macOS finds the library only through an rpath.
# pkg-config spells ${libdir} as a path through the pkgconfig directory, which a deployment may omit. The absolute path
# is therefore added as a second rpath.
relative_rpath=' -Wl,-rpath,${libdir}'
rpath=
refresh=:
if [ -n "${DESTDIR:-}" ]; then
    [ $system = elf ] || rpath=$relative_rpath
elif [ $system = elf ] && [ "$(id -u)" = 0 ] && ldconfig -v 2>/dev/null | grep -q "^$libdir:"; then
    refresh=ldconfig
else
    rpath="$relative_rpath -Wl,-rpath,$(printf '%s\n' "$libdir" | sed "s/[\\\\ \"'#]/\\\\&/g")"
fi

mkdir -p "$to/include" "$to/share/onceflight" "$lib/pkgconfig" "$lib/cmake/onceflight"
install -m 644 "$root"/include/onceflight* "$to/include"
install -m 644 "$root/include/tsan.supp" "$to/share/onceflight"
install_${system}_libraries
fill onceflight.pc.in "$lib/pkgconfig/onceflight.pc"
fill onceflight-config.cmake.in "$lib/cmake/onceflight/onceflight-config.cmake"
fill onceflight-config-version.cmake.in "$lib/cmake/onceflight/onceflight-config-version.cmake"
$refresh
echo "onceflight $version is installed in $to"
