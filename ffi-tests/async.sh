#!/usr/bin/env bash
# Tests the installed headers for asynchronous C++ with other frameworks and compilers: async.sh LIBRARIES [STEP...]
#
#   boost   runs the tests of async_run with Boost.Asio
#   clang   runs the tests of the dispatcher and of async_run with clang
#   plugin  unloads plugins that have called async_run
#   paused  runs the dispatcher while a private Redis is paused
#   grpc    runs the gRPC example and its tests
#   drogon  runs the Drogon example and its test, and the tests of async_run with a newer GCC and Asio. Debian 12 has no
#           Drogon, so this step bootstraps Debian 13 in the target directory, which needs root.
#
# `scripts/setup.sh nightly` installs the packages.
set -uo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
libraries=$(cd "${1:?usage: async.sh LIBRARIES [STEP...]}" && pwd) || exit 2
steps=${*:2}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

LIBDIR=lib "$root/packaging/install.sh" "$work" "$libraries" >/dev/null || exit 1
export LD_LIBRARY_PATH=$work/lib PKG_CONFIG_PATH=$work/lib/pkgconfig
warnings="-Wall -Wextra -Wpedantic -Werror"
limit="timeout 600" # Unlike the tests, the examples set no alarm.

build() { # TEST COMPILER FLAG...
    # shellcheck disable=SC2046 # Each flag is a separate word.
    "${@:2}" $warnings -pthread "$root/ffi-tests/cpp/$1.cpp" $(pkg-config --cflags --libs onceflight) -o "$work/$1"
}
passes() { # TEST COMPILER FLAG...
    build "$@" && "$work/$1" memory: && "$work/$1" "sqlite:$work/keys.db"
}

step_boost() { passes asio g++ -std=c++20 -DUSE_BOOST; }

step_clang() { passes dispatcher clang++ -std=c++17 && passes asio clang++ -std=c++20 -DUSE_BOOST; }

# Without -fno-gnu-unique, the loader would never unload the plugin.
step_plugin() {
    local plugin=(asio_plugin g++ -std=c++20 -DPLUGIN -shared -fPIC -fno-gnu-unique)
    build "${plugin[@]}" -Wl,-Bsymbolic &&
        mv "$work/asio_plugin" "$work/isolated.so" &&
        build "${plugin[@]}" &&
        mv "$work/asio_plugin" "$work/leader.so" &&
        cp "$work/leader.so" "$work/follower.so" &&
        build asio_plugin g++ -std=c++20 -rdynamic &&
        "$work/asio_plugin" "$work/leader.so" "$work/follower.so" "$work/isolated.so"
}

# This step starts its own server, because pausing a shared one would disturb other tests.
step_paused() (
    build paused_store g++ -std=c++17 || exit
    variables=$("$root/scripts/servers.sh" start redis) || exit
    eval "$variables"
    trap '"$root/scripts/servers.sh" stop "$ONCEFLIGHT_TEST_SERVERS"' EXIT
    "$work/paused_store" "$ONCEFLIGHT_TEST_REDIS"
)

step_grpc() {
    cp -r "$root/examples/cpp/grpc" "$work" && make -s -B -C "$work/grpc" && $limit "$work/grpc/server" || return
    # shellcheck disable=SC2046 # Each flag is a separate word.
    g++ -std=c++17 $warnings -pthread -I"$work/grpc" "$root/ffi-tests/cpp/grpc_example.cpp" "$work"/grpc/*.pb.cc \
        $(pkg-config --cflags --libs onceflight grpc++ protobuf) -o "$work/grpc_example" && "$work/grpc_example"
}

step_drogon() {
    local system=${CARGO_TARGET_DIR:-$root/target}/debian-13 command
    if [[ ! -e $system/bootstrapped ]]; then
        debootstrap --variant=minbase --include=g++,pkgconf,libdrogon-dev,libjsoncpp-dev,libasio-dev trixie "$system" \
            >"$work/bootstrap" 2>&1 || { tail "$work/bootstrap" && return 1; }
        touch "$system/bootstrapped"
    fi
    DESTDIR=$system LIBDIR=lib "$root/packaging/install.sh" /usr "$libraries" >/dev/null &&
        cp -r "$root/examples/cpp/drogon_server.cpp" "$root"/ffi-tests/{c,cpp} "$system/root" || return
    command=$(sed -n 's|^// *\(c++ .*\)|\1|p' "$root/examples/cpp/drogon_server.cpp")
    env -i PATH=/usr/sbin:/usr/bin chroot "$system" sh -ec "
        cd /root
        $command
        $limit ./drogon_server
        ${command//drogon_server/cpp/drogon_example} $warnings -I.
        cpp/drogon_example TERM
        cpp/drogon_example INT
        c++ -std=c++20 $warnings cpp/asio.cpp -lonceflight -o asio
        ./asio memory:"
}

for step in ${steps:-boost clang plugin paused grpc drogon}; do check "$step" "step_$step"; done
report
