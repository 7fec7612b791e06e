#!/usr/bin/env bash
# Compiles and runs the C and C++ tests with the libraries in a directory: ffi-tests/run.sh LIBRARIES [HOW]
#
#   (none)       each program once, with the oldest standard; quick
#   all          optimised, each standard of C and C++ with each linkage, each program before every server
#   core         the programs that need no store, with libraries that were built with FEATURES=core
#   user-thread  C and C++ under TSan as users run it: an ordinary shared library, and include/tsan.supp
#   address      the C side under ASan and UBSan; it sees the library's memory, since both share one malloc
#   thread       C and library under TSan; the library must have been built with -Zsanitizer=thread
#   valgrind     under memcheck
#   arm64        the C and C++ programs for ARM64, under QEMU
#
# The last four need the static library alone. Each checker first has to catch an injected fault.
# The durable programs run in memory and on SQLite. With `all`, they also run on each server whose URL is set
# (ONCEFLIGHT_TEST_POSTGRES, ...: see scripts/servers.sh). Without HOW, only the one that forks does, and the others on Postgres.
set -uo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(dirname "$here")
libraries=$(cd "${1:?where are the libraries?}" && pwd) || exit 2
how=${2:-}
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
c_tests="basics objects cache limits http_limits misuse lifetime queue keys sessions sessions_handle forked"
cpp_tests="raii cache panics sessions_raii exit_waits"
durable_tests="c/durable c/durable_leases c/durable_queue cpp/durable_raii c/durable_processes"
urls="memory: sqlite:$work/durable.db" more_urls=
linkage=static # of the durable programs, and of the examples' client
faults= # The injected faults, each with the text that the checker must print.
limit="timeout --foreground 3600" # longer than any program takes on a busy machine; each test in it has an alarm of its own
runner=$limit
# The loader looks for the soname, which only an installation has as a file.
for name in libonceflight.so libonceflight.so.0; do ln -s "$libraries/libonceflight.so" "$work/$name"; done
case $how in
'' | all)
    c_builds=c99:shared cpp_builds=c++17:shared
    c_standards="c99 c2x c++11" cpp_standards=c++20
    urls+=" ${ONCEFLIGHT_TEST_POSTGRES:-}"
    more_urls="${ONCEFLIGHT_TEST_MYSQL:-} ${ONCEFLIGHT_TEST_REDIS:-} ${ONCEFLIGHT_TEST_REDIS_CLUSTER:-} ${ONCEFLIGHT_TEST_MEMCACHED:-}"
    if [[ $how == all ]]; then
        c_builds+=" c99:static c11:shared c11:static" cpp_builds+=" c++17:static c++20:shared c++20:static"
        c_standards+=" c11 c17 c++17 c++20" cpp_standards+=" c++17"
    else
        flags+=" -O0" linkage=shared
    fi
    ! command -v ld.gold >/dev/null || static+=" -fuse-ld=gold -Wl,--strip-debug" # in a third of the time
    ;;
core)
    flags+=" -O0 -DCORE_BUILD"
    c_builds="c99:shared c11:static" cpp_builds=c++17:shared linkage=shared
    c_tests="core_build ${c_tests/ http_limits}" durable_tests=
    ;;
user-thread)
    flags+=" -O0 -fsanitize=thread"
    export TSAN_OPTIONS="suppressions=$root/include/tsan.supp halt_on_error=1 die_after_fork=0"
    c_builds=c11:shared cpp_builds=c++17:shared linkage=shared
    faults=race:data.race
    ;;
address)
    # Optimised, C++ takes four times as long to compile.
    flags+=" -O0 -fsanitize=address,undefined -fno-sanitize-recover=all -fno-omit-frame-pointer"
    export ASAN_OPTIONS=detect_leaks=1:detect_stack_use_after_return=1
    faults="overflow:heap-buffer-overflow leak:LeakSanitizer"
    ;;
thread)
    flags+=" -fsanitize=thread"
    export TSAN_OPTIONS="suppressions=$here/tsan.supp halt_on_error=1 die_after_fork=0"
    gcc -O1 -fno-builtin -c "$here/c/tsan_shim.c" -o "$work/tsan_shim.o" || exit 2
    static="$work/tsan_shim.o $static"
    faults=race:data.race
    urls=memory: # SQLite is C that TSan doesn't see into
    ;;
valgrind)
    # One test has an operator new of its own, which is to stay.
    runner+=" valgrind -q --fair-sched=yes --error-exitcode=99 --soname-synonyms=somalloc=nouserintercepts"
    runner+=" --leak-check=full"
    faults="overflow:Invalid.read leak:definitely.lost"
    ;;
arm64)
    cc=aarch64-linux-gnu-gcc cxx=aarch64-linux-gnu-g++
    runner+=" qemu-aarch64 -L /usr/aarch64-linux-gnu"
    ;;
*) sed -n '2,/^set /s/^# \?//p' "$0" >&2 && exit 2 ;;
esac
if [[ $how == @(thread|user-thread|arm64) ]]; then # they don't support threads in the child of a multi-threaded process
    c_tests=${c_tests% forked} durable_tests=${durable_tests% *}
fi

# built COMMAND...: a test only if it fails.
built() {
    "$@" >"$work/output" 2>&1 || { cat "$work/output" && check "building ${*: -1}" false && false; }
}
compile() { # STANDARD SOURCE: sets `program`
    local compiler=$cc
    [[ $1 != c++* ]] || compiler=$cxx
    program=$work/$(basename "${2%.*}")
    built $compiler -std="$1" $flags -c "$2" -o "$program.o"
}
link() { # LINKAGE [LIBRARY...]: what was compiled last
    built $cxx $flags "$program.o" ${!1} "${@:2}" -o "$program"
}
build() { # STANDARD:LINKAGE SOURCE [LIBRARY...]
    compile "${1%:*}" "$2" && link "${1#*:}" "${@:3}"
}
run() { # NAME [URL]: the program that was built last
    local runner=$runner
    # A child of fork loses by nature what only the stacks of its parent's threads point to.
    [[ $program != */@(forked|durable_processes) ]] || runner=${runner% --leak-check=full}
    check "$1" $runner "$program" "${@:2}"
}

# finds TEXT COMMAND...: the command fails, and says that.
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

# Programs that take a table's URL.
durable_programs() {
    local test as url
    for test in $durable_tests; do
        as=c99
        [[ $test != cpp/* ]] || as=c++17
        build $as:$linkage "$here/$test".c* || continue
        for url in $urls; do run "${url%%:*}" "$url"; done
        [[ $how == all || $test == c/durable_processes ]] || continue
        for url in $more_urls; do run "${url%%:*}" "$url"; done
    done
}

examples() {
    local as client
    build c11:$linkage "$here/c/server_test.c" || return
    client=$program # it says what its arguments are
    for as in $c_builds; do
        build "$as" "$root/examples/c/server_threads.c" && check "$as" $limit "$client" "$program" 1
        build "$as" "$root/examples/c/server_epoll.c" && check "$as" $limit "$client" "$program" 0
        build "c++17:${as#*:}" "$root/examples/cpp/server.cpp" && check "$as" $limit "$client" "$program" 1
        build "c++17:${as#*:}" "$root/examples/cpp/game_server.cpp" && check "$as" $limit "$program"
        build "$as" "$root/examples/c/replicated_bank.c" && check "$as" $limit "$program"
        [[ $how != core ]] || continue
        build "$as" "$root/examples/c/idempotency_key.c" && check "$as" $limit "$program"
        [[ $how != *thread ]] || continue # which would have to see into libmicrohttpd
        build "$as" "$root/examples/c/server_microhttpd.c" -lmicrohttpd &&
            check "$as" $limit python3 "$here/c/server_microhttpd_test.py" "$program"
    done
}

# Each header alone, in a program, and in a plugin that exports only what it must.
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

# Compiles and runs the example that opens a header, and compares its "// Output:" lines.
header_example() { # STANDARD HEADER EXTENSION
    local source=$work/example.$3
    sed -n '1,/@code/d; /@endcode/q; s|^/// \?||p' "$root/include/$2" >"$source"
    build "$1:shared" "$source" && check "the example in $2" prints "$(sed -n 's|^// Output: ||p' "$source")" "$program"
}

rejects_old_cpp() {
    ! $cxx -std=c++14 -fsyntax-only -x c++ "$root/include/onceflight.hpp" 2>"$work/errors" &&
        (($(grep -c 'error:' "$work/errors") == 1)) && grep -q 'requires C++17' "$work/errors"
}

# ends WITH COMMAND...
ends() { "${@:2}"; (($? == $1)); }

# Plugins that a dlclose unloads at once, if nothing holds them: with C++ objects, and with the static library. What the program
# exports, the loader uses in its plugins, too.
plugins() {
    local visibility part
    for visibility in hidden default; do
        for part in PLUGIN CONSTRUCTOR; do
            flags="$flags -D$part -fPIC -fvisibility=$visibility -fno-gnu-unique" compile c++17 "$here/cpp/plugin.cpp" &&
                built $cxx -shared "$program.o" $shared -o "$work/$part.so"
        done
        flags="$flags -rdynamic" build c++17:shared "$here/cpp/plugin.cpp" &&
            check "C++ objects, $visibility" "$program" "$work/PLUGIN.so" "$work/CONSTRUCTOR.so"
    done
    flags="$flags -DPLUGIN -fPIC" compile c99 "$here/c/plugin.c" &&
        built $cxx -shared "$program.o" $static -o "$work/static.so" &&
        built gcc -std=c99 $flags "$here/c/plugin.c" -o "$work/host" && check "the static library" "$work/host" "$work/static.so"
}

for fault in $faults; do # a checker that doesn't find these checks nothing
    build c11:$linkage "$here/c/injected_faults.c" && check "injected $fault" finds "${fault#*:}" $runner "$program" "${fault%:*}"
done
c_and_cpp_programs
[[ -n $how ]] || { build c11:static "$here/c/basics.c" && run c11:static; }
durable_programs
[[ $how == @(valgrind|arm64) ]] || examples
if [[ $how == @(|all|core) ]]; then
    header_example c99 onceflight.h c
    header_example c++17 onceflight.hpp cpp
fi
if [[ $how == @(|all) ]]; then
    check "C++14 gets one error" rejects_old_cpp
    headers
    plugins
    build c++17:shared "$here/cpp/exit_timeout.cpp" && check "exit with a destructor that hangs" ends 3 "$program"
fi
report
