#!/usr/bin/env bash
# Compiles and runs the C and C++ tests against the libraries in a directory: ffi-tests/run.sh LIBRARIES [MODE]
#
#   (none)       builds each program once, with the oldest language standard
#   all          builds optimised programs for every standard and linkage, and runs them on every server
#   core         runs the programs that need no store, against libraries built with FEATURES=core
#   user-thread  runs under TSan with an uninstrumented shared library and include/tsan.supp, as users do
#   address      runs under ASan and UBSan; ASan also checks the library's heap, because both share one malloc
#   thread       runs under TSan with a library that was built with -Zsanitizer=thread
#   valgrind     runs under memcheck
#   arm64        builds the programs for ARM64, and runs them under QEMU
#   musl         builds the programs for musl; scripts/platforms/musl.sh provides the compilers
#   windows      builds the programs with MinGW, and runs them under Wine; see scripts/platforms/windows.sh
#
# address, thread, valgrind and arm64 need only the static library. Each checker must first detect an injected fault.
# The store tests run in memory and on SQLite. With `all`, they also run on each server whose URL is set (see
# scripts/servers.sh). Without a mode, they also run on Postgres, and the test that forks runs on every server.
set -uo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(dirname "$here")
libraries=$(cd "${1:?usage: run.sh LIBRARIES [MODE]}" && pwd) || exit 2
mode=${2:-}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"

cc=gcc cxx=g++
warnings="-Wall -Wextra -Wpedantic -Werror"
flags="$warnings -g1 -O1 -I$root/include"
c_builds=c11:static cpp_builds=c++17:static
static="$libraries/libonceflight.a $(cat "$root/packaging/static-libs")"
shared="-L$work -lonceflight -Wl,-rpath,$work -lpthread"
c_tests="basics objects cache limits http_limits misuse lifetime queue keys overlap sessions sessions_handle forked"
cpp_tests="raii cache panics sessions_raii exit_waits"
durable_tests="c/durable c/durable_leases c/durable_queue cpp/durable_raii cpp/dispatcher cpp/asio c/durable_processes"
urls="memory: sqlite:$work/durable.db" more_urls=
linkage=static # This applies to the store tests and to the client of the examples.
faults= # The injected faults, each with the text that the checker must print.
limit="timeout --foreground 3600" # No program takes this long on a busy machine. Each test also sets its own alarm.
exe= # This is the suffix of a program's file name.
runner=$limit
# The loader needs a file named after the soname, which the build directory lacks.
for name in libonceflight.so libonceflight.so.1; do ln -s "$libraries/libonceflight.so" "$work/$name"; done
case $mode in
'' | all)
    c_builds=c99:shared cpp_builds=c++17:shared
    c_standards="c99 c2x c++11" cpp_standards=c++20
    urls+=" ${ONCEFLIGHT_TEST_POSTGRES:-}"
    more_urls="${ONCEFLIGHT_TEST_MYSQL:-} ${ONCEFLIGHT_TEST_REDIS:-} ${ONCEFLIGHT_TEST_REDIS_CLUSTER:-}"
    more_urls+=" ${ONCEFLIGHT_TEST_MEMCACHED:+$ONCEFLIGHT_TEST_MEMCACHED?volatile=allow}"
    if [[ $mode == all ]]; then
        c_builds+=" c99:static c11:shared c11:static" cpp_builds+=" c++17:static c++20:shared c++20:static"
        c_standards+=" c11 c17 c++17 c++20" cpp_standards+=" c++17"
    else
        flags+=" -O0 -g0" linkage=shared
    fi
    ! command -v ld.lld >/dev/null || static+=" -fuse-ld=lld -Wl,--strip-debug" # lld links five times as fast.
    ;;
core)
    flags+=" -O0 -g0 -DCORE_BUILD"
    c_builds="c99:shared c11:static" cpp_builds=c++17:shared linkage=shared
    c_tests="core_build ${c_tests/ http_limits}" durable_tests=
    ;;
user-thread)
    flags+=" -O0 -fsanitize=thread -Wno-tsan" # GCC warns about the fences in Asio.
    export TSAN_OPTIONS="suppressions=$root/include/tsan.supp halt_on_error=1 die_after_fork=0"
    c_builds=c11:shared cpp_builds=c++17:shared linkage=shared
    faults=race:data.race
    ;;
address)
    # Optimisation would make the C++ tests take four times as long to compile.
    flags+=" -O0 -fsanitize=address,undefined -fno-sanitize-recover=all -fno-omit-frame-pointer"
    export ASAN_OPTIONS=detect_leaks=1:detect_stack_use_after_return=1
    faults="overflow:heap-buffer-overflow leak:LeakSanitizer"
    ;;
thread)
    flags+=" -fsanitize=thread -Wno-tsan" # GCC warns about the fences in Asio.
    export TSAN_OPTIONS="suppressions=$here/tsan.supp halt_on_error=1 die_after_fork=0"
    gcc -O1 -fno-builtin -c "$here/c/tsan_shim.c" -o "$work/tsan_shim.o" || exit 2
    static="$work/tsan_shim.o $static"
    faults=race:data.race
    urls=memory: # SQLite's C code is not instrumented.
    ;;
valgrind)
    # One test defines operator new, which Valgrind must not replace.
    runner+=" valgrind -q --fair-sched=yes --error-exitcode=99 --soname-synonyms=somalloc=nouserintercepts"
    runner+=" --leak-check=full"
    faults="overflow:Invalid.read leak:definitely.lost"
    ;;
arm64)
    cc=aarch64-linux-gnu-gcc cxx=aarch64-linux-gnu-g++
    flags+=" -O0"
    runner+=" qemu-aarch64 -L /usr/aarch64-linux-gnu"
    ;;
musl)
    cc=musl-gcc cxx=musl-zig-c++
    flags+=" -O0"
    c_builds=c99:shared cpp_builds=c++17:shared linkage=shared
    ;;
windows)
    cc=x86_64-w64-mingw32-gcc-posix cxx=x86_64-w64-mingw32-g++-posix exe=.exe
    flags+=" -O0 -I$here/windows -include $here/windows/posix.h"
    c_builds=c99:shared cpp_builds=c++17:shared linkage=shared
    static="$libraries/libonceflight.a -static -Wl,--exclude-libs,ALL $(cat "$root/packaging/static-libs-windows")"
    shared="$libraries/libonceflight.dll.a -static -lws2_32"
    ln -s "$libraries/onceflight.dll" "$work" # Windows looks for a DLL beside the program.
    runner="timeout --foreground 600 wine"
    ;;
*) sed -n '2,/^set /s/^# \?//p' "$0" >&2 && exit 2 ;;
esac

# skip REASON TEST... removes the tests from the lists above.
skipped=0
skip() {
    local test
    for test in "${@:2}"; do
        echo "SKIPPED $test: $1"
        c_tests=${c_tests/ $test} cpp_tests=${cpp_tests/ $test} durable_tests=${durable_tests/ c\/$test}
        durable_tests=${durable_tests/ cpp\/$test}
        skipped=$((skipped + 1))
    done
}
case $mode in
thread | user-thread | arm64)
    skip "the child of a multi-threaded process cannot start threads here" forked durable_processes
    flags+=" -DWITHOUT_FORK"
    ;;
# Some C++ tests fork while a dispatcher runs. The child could inherit a lock of ASan's allocator, and it always leaks.
address | valgrind) flags+=" -DWITHOUT_FORK" ;;
windows)
    skip "Windows has no fork" forked durable_processes
    skip "Windows terminates the library's threads before it runs exit handlers" exit_waits
    flags+=" -DWITHOUT_FORK"
    ;;
esac
has_asio=
if [[ $mode == @(arm64|musl|windows) ]]; then
    skip "Asio is installed only for the host's compiler" asio
elif $cxx -E -x c++ - <<<'#include <asio/bind_cancellation_slot.hpp>' >/dev/null 2>&1; then
    has_asio=yes
else
    skip "Asio is missing or too old" asio
fi

# built COMMAND... runs a build command, which counts as a test only if it fails.
built() {
    "$@" >"$work/output" 2>&1 || { cat "$work/output" && check "building ${*: -1}" false && false; }
}
compile() { # STANDARD SOURCE. This function sets `program` and `compiler`.
    compiler=$cc
    [[ $1 != c++* ]] || compiler=$cxx
    program=$work/$(basename "${2%.*}")$exe
    built $compiler -std="$1" $flags -c "$2" -o "$program.o"
}
link() { # LINKAGE [LIBRARY...]. This function links the last compiled object.
    local linker=$cxx
    # The peer process of durable_processes.c fails if zig links musl-gcc's object file. Only the static library needs
    # zig, for its unwinder.
    [[ $mode:$1 != musl:shared ]] || linker=$compiler
    built $linker $flags "$program.o" ${!1} "${@:2}" -o "$program"
}
build() { # STANDARD:LINKAGE SOURCE [LIBRARY...]
    compile "${1%:*}" "$2" && link "${1#*:}" "${@:3}"
}
run() { # NAME [URL]. This function runs the last built program.
    local runner=$runner
    # A forked child always leaks the memory that only its parent's other threads refer to.
    [[ $program != */@(forked|durable_processes) ]] || runner=${runner% --leak-check=full}
    check "$1" $runner "$program" "${@:2}"
    skipped=$((skipped + $(grep -c SKIPPED "$work/output")))
}

# finds TEXT COMMAND... succeeds if the command fails and prints the text.
finds() { ! "${@:2}" >"$work/found" 2>&1 && grep "$1" "$work/found"; }

c_and_cpp_programs() {
    local as test
    for as in $c_builds; do
        for test in $c_tests; do build "$as" "$here/c/$test.c" && run "$as"; done
    done
    for as in $cpp_builds; do
        for test in $cpp_tests; do build "$as" "$here/cpp/$test.cpp" && run "$as"; done
        flags="$flags -fno-exceptions -fno-rtti" build "$as" "$here/cpp/no_exceptions.cpp" && run "$as"
    done
}

# These programs take the URL of a table.
durable_programs() {
    local test as url runner=$runner
    # An optimised library must fit in the stack that musl gives to a thread.
    [[ $mode != all ]] || runner+=" prlimit --stack=$((128 * 1024))"
    for test in $durable_tests; do
        as=c99
        [[ $test != cpp/* ]] || as=c++17
        [[ $test != cpp/asio ]] || as=c++20
        build $as:$linkage "$here/$test".c* || continue
        for url in $urls; do run "${url%%:*}" "$url"; done
        [[ $mode == all || $test == c/durable_processes ]] || continue
        for url in $more_urls; do run "${url%%:*}" "$url"; done
    done
}

examples() {
    local as client
    # Asio is slow to compile, and the sanitizers already run cpp/asio.cpp.
    if [[ $has_asio && $mode == @(|all|core) ]]; then
        build c++20:$linkage "$root/examples/cpp/asio_server.cpp" && check asio_server $limit "$program"
    fi
    build c11:$linkage "$here/c/server_test.c" || return
    client=$program # server_test.c documents its arguments.
    for as in $c_builds; do
        build "$as" "$root/examples/c/server_threads.c" && check "$as" $limit "$client" "$program" 1
        build "$as" "$root/examples/c/server_epoll.c" && check "$as" $limit "$client" "$program" 0
        build "c++17:${as#*:}" "$root/examples/cpp/server.cpp" && check "$as" $limit "$client" "$program" 1
        build "c++17:${as#*:}" "$root/examples/cpp/game_server.cpp" && check "$as" $limit "$program"
        build "$as" "$root/examples/c/replicated_bank.c" && check "$as" $limit "$program"
        [[ $mode != core ]] || continue
        build "$as" "$root/examples/c/idempotency_key.c" && check "$as" $limit "$program"
        [[ $mode != *thread ]] || continue # libmicrohttpd is not instrumented.
        build "$as" "$root/examples/c/server_microhttpd.c" -lmicrohttpd &&
            check "$as" $limit python3 "$here/c/server_microhttpd_test.py" "$program"
    done
}

# Compiles a header on its own, both into a program and into a plugin with hidden visibility.
header() { # STANDARD SOURCE
    flags="$flags -DPLUGIN -fPIC -fvisibility=hidden" compile "$1" "$2" &&
        built $cxx -shared "$program.o" -o "$work/plugin.so" &&
        compile "$1" "$2" && link shared "$work/plugin.so" && check "$1" "$program"
}
headers() {
    local standard
    for standard in $c_standards; do header $standard "$here/c/header.c"; done
    for standard in $cpp_standards; do header $standard "$here/cpp/header.cpp"; done
    check "onceflight-ffi.h" gcc -std=c99 $warnings -include stddef.h -include stdint.h -fsyntax-only -x c \
        "$root/include/onceflight-ffi.h"
}

common_names() {
    local syntax="$warnings -I$root/include -fsyntax-only $here/c/common_names.c"
    check "common names, C" $cc -std=c99 $syntax
    check "common names, C++" $cxx -std=c++17 -x c++ $syntax
    check "common names, C++ without exceptions" $cxx -std=c++17 -fno-exceptions -x c++ $syntax
}

# Compiles and runs the example at the top of a header, and compares its "// Output:" lines.
header_example() { # STANDARD HEADER EXTENSION
    local source=$work/example.$3
    sed -n '1,/@code/d; /@endcode/q; s|^/// \?||p' "$root/include/$2" >"$source"
    build "$1:shared" "$source" && check "the example in $2" prints "$(sed -n 's|^// Output: ||p' "$source")" $runner "$program"
}

rejects_old_cpp() {
    ! $cxx -std=c++14 -fsyntax-only -x c++ "$root/include/onceflight.hpp" 2>"$work/errors" &&
        (($(grep -c 'error:' "$work/errors") == 1)) && grep -q 'requires C++17' "$work/errors"
}

# exits_with STATUS COMMAND...
exits_with() { "${@:2}"; (($? == $1)); }

# dlclose unloads these plugins immediately unless the library has pinned them. The program exports its symbols, so
# the loader may use its copy of a template in the plugins too.
cpp_plugins() {
    local host visibility
    flags="$flags -rdynamic" build c++17:shared "$here/cpp/plugin.cpp" || return
    host=$program
    for visibility in hidden default; do
        flags="$flags -DPLUGIN -fPIC -fvisibility=$visibility -fno-gnu-unique" compile c++17 "$here/cpp/plugin.cpp" &&
            built $cxx -shared "$program.o" $shared -o "$work/prices.so" &&
            check "C++ objects, $visibility" "$host" "$work/prices.so"
    done
}

static_plugin() {
    flags="$flags -DPLUGIN -fPIC" compile c99 "$here/c/plugin.c" &&
        built $cxx -shared "$program.o" $static -o "$work/static.so" &&
        built $cc -std=c99 $flags "$here/c/plugin.c" ${exe:+-static} -o "$work/host$exe" &&
        check "the static library" $runner "$work/host$exe" "$work/static.so"
}

static_objects_in_a_dll() {
    flags="$flags -DPLUGIN" compile c++17 "$here/windows/static_objects.cpp" &&
        built $cxx -shared "$program.o" $shared -o "$work/static_objects.dll" &&
        build c++17:shared "$here/windows/static_objects.cpp" &&
        check "exit with static tables in a DLL" prints destroyed $runner "$program"
}

for fault in $faults; do # A checker that misses these faults is not active.
    build c11:$linkage "$here/c/injected_faults.c" && check "injected $fault" finds "${fault#*:}" $runner "$program" "${fault%:*}"
done
c_and_cpp_programs
[[ $mode != @(|musl|windows) ]] || { build c11:static "$here/c/basics.c" && run c11:static; }
durable_programs
[[ $mode == @(valgrind|arm64|musl|windows) ]] || examples
if [[ $mode == @(|all|core|musl|windows) ]]; then
    header_example c99 onceflight.h c
    header_example c++17 onceflight.hpp cpp
    header_example c++17 onceflight-async.hpp cpp
fi
if [[ $mode == @(|all) ]]; then
    check "C++14 gets one error" rejects_old_cpp
    headers
    cpp_plugins
    check "the recipe for reloading a plugin" "$here/reload/run.sh" "$libraries"
    build c++17:shared "$here/cpp/exit_timeout.cpp" && check "exit with a destructor that hangs" exits_with 3 "$program"
fi
[[ $mode != @(|all|musl|windows) ]] || static_plugin
[[ $mode != @(|all|windows) ]] || common_names
[[ $mode != windows ]] || static_objects_in_a_dll
((skipped == 0)) || echo "skipped tests: 0 passed, $skipped skipped" # suite.py counts only lines with "passed".
# This line has another form, so that suite.py doesn't count the tests twice.
echo "Passed: $total_passed. Failed: $total_failed. Skipped: $skipped."
report
