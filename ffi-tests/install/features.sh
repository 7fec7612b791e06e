#!/usr/bin/env bash
# Tests builds of the C library with selected FEATURES: their size, their dependencies, the table
# tests against the core build, and a CMake project that fetches the core build with git.
set -u
here=$(cd "$(dirname "$0")" && pwd)
root=$(dirname "$(dirname "$here")")
cd "$root" || exit 2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# A separate directory keeps the full libraries in target/ intact for other tests.
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/features")
export CARGO_TARGET_DIR
unset DESTDIR LIBDIR MAKEFLAGS

# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

# crates FEATURES: lists every crate that the build compiles.
crates() {
    cargo tree --locked --package onceflight-c --no-default-features --features "$1" --edges normal,build --prefix none |
        cut -d ' ' -f 1,2 | sort -u
}
# omits FEATURES PATTERN: the build compiles no crate that matches the pattern.
omits() { crates "$1" >"$work/crates" && grep -q '^onceflight ' "$work/crates" && ! grep -E "$2" "$work/crates"; }
is_within_limit() { echo "$2" && ((0 < $2 && $2 <= $1)); }

# open_prints PREFIX URL PATTERN: the result of opening the URL matches the pattern.
open_prints() {
    # shellcheck disable=SC2046 # Each flag is a separate word.
    gcc -Wall -Werror "$here/open.c" -o "$work/open" $(PKG_CONFIG_LIBDIR=$1/lib/pkgconfig pkg-config --cflags --libs onceflight) &&
        "$work/open" "$2" | tee "$work/message" && grep -q "$3" "$work/message"
}

check "core: at most 20 crates" is_within_limit 20 "$(crates core | wc -l)"
check "core: no C compiler" omits core '^(cc|cmake) '
check "full: no cbindgen" omits full '^cbindgen '
check "tls: no Postgres" omits "redis tls" postgres
check "postgres: no TLS" omits postgres '^(rustls|ring) '

check "core: make install" make install FEATURES=core PREFIX="$work/core"
check "core: at most 1.5 MB" is_within_limit 1500000 "$(stat -L -c %s "$work/core/lib/libonceflight.so")"
check "core: a missing store names its feature" open_prints "$work/core" "sqlite:$work/core.db" 'feature.*sqlite'
check "core: table tests" ffi-tests/run.sh "$work/core/lib" core

for features in sqlite postgres mysql redis memcached http tls "redis tls" "postgres tls"; do
    check "$features: compiles" cargo check --locked --package onceflight-c --no-default-features --features "$features"
done

install_debug() { # FEATURES PREFIX
    cargo build --locked --package onceflight-c --no-default-features --features "$1" &&
        packaging/install.sh "$2" "$CARGO_TARGET_DIR/debug"
}
check "sqlite: installs" install_debug sqlite "$work/sqlite"
check "sqlite: opens SQLite" open_prints "$work/sqlite" "sqlite:$work/sqlite.db" '^opened$'
check "sqlite: a missing store names its feature" open_prints "$work/sqlite" redis://127.0.0.1:1 'feature.*redis'

# The repository has the files of the working tree, so that uncommitted changes are tested too.
make_repository() {
    mkdir "$work/repository" &&
        git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$work/repository" &&
        git -C "$work/repository" init -q -b main && git -C "$work/repository" add -A &&
        git -C "$work/repository" -c user.name=test -c user.email=test@localhost -c commit.gpgSign=false commit -q -m test
}
fetch_and_build() {
    make_repository && cp -r "$here/fetch" "$work/server" &&
        cmake -S "$work/server" -B "$work/build" -DREPOSITORY="file://$work/repository" -DONCEFLIGHT_INSTALL=ON \
            -DCMAKE_INSTALL_LIBDIR=lib &&
        cmake --build "$work/build" --parallel 2
}
rebuilds_nothing() { cmake --build "$work/build" >"$work/rebuild" 2>&1 && ! grep -E 'Compiling|Staging|Linking' "$work/rebuild"; }
same_files() { diff <(cd "$1" && find . -printf '%p %y\n' | sort) <(cd "$2" && find . -printf '%p %y\n' | sort); }

check "CMake: fetches and builds" fetch_and_build
for linkage in shared static; do
    check "CMake: $linkage" prints "1 execution, 4 results" timeout 600 "$work/build/$linkage"
done
check "CMake: a second build does nothing" rebuilds_nothing
check "CMake: installs" cmake --install "$work/build" --prefix "$work/cmake"
check "CMake: installs the same files as make" same_files "$work/core" "$work/cmake"
LD_LIBRARY_PATH=$work/cmake/lib check "CMake: installs the core build" open_prints "$work/cmake" "sqlite:$work/core.db" 'feature.*sqlite'
report
