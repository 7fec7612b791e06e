#!/usr/bin/env bash
# Checks that the C structs still work for released programs: structs.sh LIBRARIES
#
# The library needs the feature `http`, because half of the structs belong to it.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
libraries=$(cd "${1:?usage: structs.sh LIBRARIES}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
flags=(-std=c11 -Wall -Wextra -Wpedantic -Werror -I"$here/../../include")

# The declarations fail to compile if a field has moved, or if a struct's initializer lacks a field.
gcc "${flags[@]}" -fsyntax-only "$here/interface.c"

ln -s "$libraries/libonceflight.so" "$work/libonceflight.so.0" # The loader needs a file named after the soname.
gcc "${flags[@]}" -pthread "$here/struct_sizes.c" "$libraries/libonceflight.so" -o "$work/struct_sizes"
LD_LIBRARY_PATH=$work "$work/struct_sizes"
