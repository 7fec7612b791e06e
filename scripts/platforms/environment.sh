# shellcheck shell=bash
# The environment and the shared steps of the platform tests. Each script in this directory sources this file, and
# toolchains.sh installs the programs that it refers to.
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit 2
root=$PWD
# A script may start another one after it has changed CARGO_TARGET_DIR, so the location is exported.
platforms=${ONCEFLIGHT_PLATFORMS:-$(realpath -m "${CARGO_TARGET_DIR:-target}/platforms")}
export ONCEFLIGHT_PLATFORMS=$platforms
export PATH=$root/scripts/platforms/bin:$platforms/bin:$PATH
# Some crates have a rust-toolchain.toml, which would select a toolchain without the targets.
RUSTUP_TOOLCHAIN=$(rustup show active-toolchain | cut -d' ' -f1)
export RUSTUP_TOOLCHAIN
export ZIG_GLOBAL_CACHE_DIR=$platforms/zig-cache CARGO_INCREMENTAL=0
unset RUSTFLAGS CARGO CARGO_BUILD_TARGET MAKEFLAGS DESTDIR LIBDIR ONCEFLIGHT_LIBRARY PYTHONPATH

work=$(mktemp -d)
cleanup=: # This holds the commands that stop what the script has started.
trap 'eval "$cleanup"; rm -rf "$work"' EXIT
# shellcheck source=scripts/checks.sh
. scripts/checks.sh

# use_target TRIPLE makes Cargo build for the triple, and sets `built` to the directory of the results.
use_target() {
    export CARGO_BUILD_TARGET=$1 CARGO_TARGET_DIR=$platforms/build/$1
    built=$CARGO_TARGET_DIR/$1/release
}

# run_steps 'STEP...' [STEP...] calls the function step_STEP for each selected step. The default is all steps.
run_steps() {
    local step selected=${*:2}
    for step in ${selected:-$1}; do
        [[ " $1 " == *" $step "* ]] || { echo "usage: $0 [STEP...], where the steps are: $1" >&2 && exit 2; }
        "step_$step" || { failed=yes && echo "$step: FAILED"; }
    done
    report
}

export WINEPREFIX=$platforms/wine WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml=;winemenubuilder.exe=d'

# start_wine keeps Wine's server and services running until the script exits. Otherwise each program would start them
# again, and they would inherit its output.
start_wine() {
    mkdir -p "$WINEPREFIX"
    # The command fails if another script has already started the server.
    /usr/lib/wine/wineserver --persistent </dev/null >/dev/null 2>&1 || return 0
    cleanup+="; /usr/lib/wine/wineserver --kill"
    /usr/lib/wine/wine64 wineboot </dev/null >/dev/null 2>&1
}

# run_scenarios RUST C CPP PYTHON runs the contract's scenarios, in memory and on SQLite. The first three arguments are
# the commands of adapters, and the last one is that of Python.
run_scenarios() {
    local adapter python_adapter="$4 $root/tests/contract/adapters/python.py"
    local -A commands=([rust-threads]="$1 threads" [rust-async]="$1 async" [c]=$2 [cpp]=$3 [cpp-dispatcher]="$3 dispatcher"
        [python-threads]="$python_adapter threads" [python-asyncio]="$python_adapter asyncio")
    for adapter in "${!commands[@]}"; do
        check "$adapter" tests/contract/run.py --adapters "$adapter" --command "${commands[$adapter]}"
    done
}

# make_repository commits the working tree to $work/repository, so that uncommitted changes are tested too.
make_repository() {
    local git=(git -C "$work/repository" -c user.name=test -c user.email=test@localhost -c commit.gpgSign=false)
    [[ ! -e $work/repository ]] || return 0
    mkdir "$work/repository" &&
        git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$work/repository" &&
        "${git[@]}" init -q -b main && "${git[@]}" add -A && "${git[@]}" commit -q -m test
}

# clone_as_on_windows DIRECTORY clones the working tree with the defaults of Git for Windows. It fails if they change a
# file, because a script with CRLF runs neither in WSL nor in a container.
clone_as_on_windows() {
    make_repository && rm -rf "$1" &&
        git clone -q -c core.autocrlf=true -c core.symlinks=false "file://$work/repository" "$1" &&
        diff --recursive --brief --exclude .git "$work/repository" "$1"
}

# run_readme_commands runs the README's code block that has `cargo test`, in a new clone. The clone is kept, so that a
# failed test can be repeated there.
run_readme_commands() {
    local commands clone=$CARGO_TARGET_DIR/clone
    commands=$(awk -v RS='```' 'sub(/^sh\n/, "") && /\ncargo test/ { print; exit }' README.md)
    [[ $commands ]] || { echo "README.md has no code block with cargo test" && return 1; }
    clone_as_on_windows "$clone" && env --chdir "$clone" bash -exc "$commands"
}

# cmake_fetches CMAKE_OPTION... builds a project that fetches onceflight in $work/fetch, and installs onceflight into
# $work/cmake.
cmake_fetches() {
    make_repository &&
        cmake -S ffi-tests/install/fetch -B "$work/fetch" -DREPOSITORY="file://$work/repository" -DONCEFLIGHT_INSTALL=ON \
            -DONCEFLIGHT_CARGO="$root/scripts/platforms/bin/cargo" -DONCEFLIGHT_RUST_TARGET="$CARGO_BUILD_TARGET" "$@" &&
        cmake --build "$work/fetch" && cmake --install "$work/fetch" --prefix "$work/cmake"
}

# cmake_finds PREFIX CMAKE_OPTION... builds the programs `shared`, `static` and `cpp` in $work/find.
cmake_finds() {
    rm -rf "$work/find"
    cmake -S ffi-tests/install/program -B "$work/find" -Donceflight_DIR="$1/lib/cmake/onceflight" "${@:2}" &&
        cmake --build "$work/find"
}

# with_posix_tools COMMAND... runs the command with BusyBox's utilities instead of GNU's, as on Alpine.
with_posix_tools() {
    mkdir -p "$work/busybox" && busybox --install -s "$work/busybox" && rm -f "$work/busybox"/{ar,strings} &&
        PATH=$work/busybox:$PATH "$@"
}

# runs_readme_program PYTHON... runs the README's Python program, and compares its output with the README's.
runs_readme_program() {
    local first_program='/^```python$/,/^```$/p; /^```python$/,${/^```$/q}'
    local its_output='/^```python$/,${/^```output$/,/^```$/{p;/^```$/q}}'
    sed -n "$first_program" README.md | sed '1d;$d' >"$work/readme.py"
    prints "$(sed -n "$its_output" README.md | sed '1d;$d')" "$@" "$work/readme.py" && test -s "$work/readme.py"
}

# has_static_libs FILE builds the static library, and checks that the file lists every system library that it needs.
has_static_libs() {
    local needed library
    needed=$(cargo rustc --locked --release --package onceflight-c --crate-type staticlib --color never \
        -- --print native-static-libs 2>&1 | tee /dev/stderr | sed -n 's/^note: native-static-libs: //p')
    [[ $needed ]] || return
    # The crate winapi has its own copies of MinGW's import libraries.
    needed=${needed//-lwinapi_/-l}
    for library in ${needed//-framework /-Wl,-framework,}; do
        [[ " $(<"$1") -lSystem -lc -lm " == *" $library "* ]] || { echo "$1 lacks $library" && return 1; }
    done
}

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
