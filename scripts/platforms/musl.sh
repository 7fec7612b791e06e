#!/usr/bin/env bash
# Builds for Linux with musl, as on Alpine, and runs the tests: musl.sh [STEP...]
set -uo pipefail
# shellcheck source=scripts/platforms/environment.sh
. "$(dirname "$0")/environment.sh"
use_target x86_64-unknown-linux-musl
python=$platforms/musl-python/bin/python3
prefix=$work/prefix
# The Rust tests link musl dynamically too, so that they share the build of most dependencies with the C library.
rust_options=(--config packaging/libraries.toml --locked --release --features sqlite)

install_library() { [[ -e $prefix ]] || with_posix_tools make install PREFIX="$prefix"; }

step_rust() { cargo test "${rust_options[@]}" --test table; }

step_c() { install_library && ffi-tests/run.sh "$prefix/lib" musl; }

step_python() { install_library && ONCEFLIGHT_LIBRARY=$prefix/lib/libonceflight.so "$python" scripts/platforms/python_tests.py; }

step_contract() {
    local flags=(-Iinclude -L"$prefix/lib" -lonceflight "-Wl,-rpath,$prefix/lib")
    install_library && cargo build "${rust_options[@]}" --example contract_adapter &&
        musl-gcc -std=c11 tests/contract/adapters/c.c "${flags[@]}" -o "$work/c" &&
        musl-zig-c++ -std=c++17 -O0 tests/contract/adapters/cpp.cpp "${flags[@]}" -o "$work/cpp" || return
    ONCEFLIGHT_LIBRARY=$prefix/lib/libonceflight.so PYTHONPATH=$root/python \
        run_scenarios "$built/examples/contract_adapter" "$work/c" "$work/cpp" "$python"
}

pip_builds_from_git() {
    make_repository &&
        "$python" -m pip wheel --no-index --no-build-isolation --wheel-dir "$work/wheels" \
            "git+file://$work/repository#subdirectory=python" &&
        ls "$work"/wheels/*-musllinux_1_2_x86_64.whl &&
        "$python" -m pip install --no-index --target "$work/site" "$work"/wheels/*.whl
}

step_pip() {
    check "pip builds a musllinux wheel from a git URL" pip_builds_from_git
    PYTHONPATH=$work/site check "the wheel runs the README's program" runs_readme_program "$python"
}

run_steps "rust c python contract pip" "$@"
