#!/usr/bin/env bash
# Follows the manual's recipe for reloading a plugin, in C and C++: ffi-tests/reload/run.sh LIBRARIES
#
# Two builds of each plugin get the flags that the manual names, and each build must use its own symbols. With those
# flags, a plugin must still read its host's objects.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(dirname "$(dirname "$here")")
libraries=$(cd "${1:?usage: run.sh LIBRARIES}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

# advised PREFIX prints the flags with this prefix from the recipe's paragraph.
advised() {
    awk -v RS= '/link a plugin that stays loaded/' "$root/docs/c/install.md" | grep -oP -- "(?<=\`)$1[^\`]+"
}

flags="-Wall -Wextra -Wpedantic -Werror -I$root/include -fPIC -shared"
static="$libraries/libonceflight.a $(cat "$root/packaging/static-libs") $(advised -Wl,) -Wl,--strip-debug"
! command -v ld.lld >/dev/null || static+=" -fuse-ld=lld" # lld links five times as fast.
shared="-L$work -lonceflight -Wl,-rpath,$work $(advised -Wl,-B)"
# The loader needs a file named after the soname, which the build directory lacks.
for name in libonceflight.so libonceflight.so.1; do ln -s "$libraries/libonceflight.so" "$work/$name"; done

# reloads EXPORTED COMMAND... builds a plugin twice with the command, and loads both builds. EXPORTED says whether later
# plugins may see the library's functions.
reloads() {
    local build
    for build in 1 2; do "${@:2}" -DBUILD=$build -o "$work/shop$build.so"; done
    prints "1 1, 2 2, exported: $1" "$work/host" "$work/shop1.so" "$work/shop2.so"
}

gcc -std=c99 -Wall -Wextra -Wpedantic -Werror "$here/host.c" -ldl -o "$work/host"
reloads no gcc -std=c99 $flags "$here/plugin.c" $static
reloads yes g++ -std=c++17 $flags $(advised -f) "$here/plugin.cpp" $shared

# The macro makes libstdc++ compare types by address, as libc++ does.
objects="-std=c++17 -Wall -Wextra -Wpedantic -Werror -I$root/include -D__GXX_MERGED_TYPEINFO_NAMES=1 $here/objects.cpp"
g++ $objects -DPLUGIN -fPIC -shared $(advised -f) $shared -o "$work/objects.so"
g++ $objects -rdynamic $shared -ldl -o "$work/objects"
prints "class,template," "$work/objects" "$work/objects.so"
