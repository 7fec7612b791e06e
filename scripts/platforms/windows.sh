#!/usr/bin/env bash
# Builds for Windows with MinGW, and runs the tests under Wine: windows.sh [STEP...]
set -uo pipefail
# shellcheck source=scripts/platforms/environment.sh
. "$(dirname "$0")/environment.sh"
use_target x86_64-pc-windows-gnu
start_wine
cc=x86_64-w64-mingw32-gcc-posix cxx=x86_64-w64-mingw32-g++-posix
python=$platforms/windows-python/python.exe
rust_options=(--locked --release --features "stores tls")
# Wine maps the root directory to the drive Z.
export ONCEFLIGHT_LIBRARY=Z:$built/onceflight.dll

build_library() { cargo build --locked --release --package onceflight-c; }
build_rust_adapter() { cargo build "${rust_options[@]}" --example contract_adapter; }

rejects_the_command() {
    ! cargo build --locked --release --features cli --bin onceflight 2>"$work/errors" && grep 'runs only on Unix' "$work/errors"
}

step_readme() { run_readme_commands; }

step_rust() {
    cargo test "${rust_options[@]}" --test table &&
        cargo test --locked --release --features sqlite --test store sqlite_transactions:: &&
        check "the command is rejected" rejects_the_command
}

step_c() {
    build_library && ffi-tests/run.sh "$built" windows || return
    # libstdc++ suppresses these macros of <windows.h>, but Microsoft's library does not.
    printf '#include <bits/stdc++.h>\n#define min(a, b)\n#define max(a, b)\n#include <onceflight.hpp>\n' >"$work/macros.cpp"
    check "the C++ header tolerates the macros min and max" $cxx -std=c++17 -Iinclude -fsyntax-only "$work/macros.cpp"
    # Asio's headers include different internal ones on Windows, which <boost/asio.hpp> would hide.
    printf '#include <boost/asio/awaitable.hpp>\n#include <onceflight-asio.hpp>\n' >"$work/asio.cpp"
    check "the Asio header includes what it uses" $cxx -std=c++20 -Iinclude -isystem "$platforms/boost/include" -fsyntax-only "$work/asio.cpp"
}

step_python() { build_library && wine "$python" scripts/platforms/python_tests.py; }

step_contract() {
    local flags=(-Iinclude "$built/libonceflight.dll.a" "$work/keep_joinable.o" "-Wl,--wrap=pthread_detach" -static -pthread)
    build_library && build_rust_adapter && ln -sf "$built/onceflight.dll" "$work" &&
        $cc -c ffi-tests/windows/keep_joinable.c -o "$work/keep_joinable.o" &&
        $cc -std=c11 tests/contract/adapters/c.c "${flags[@]}" -o "$work/c.exe" &&
        $cxx -std=c++17 tests/contract/adapters/cpp.cpp "${flags[@]}" -o "$work/cpp.exe" || return
    PYTHONPATH=Z:$root/python run_scenarios "wine $built/examples/contract_adapter.exe" "wine $work/c.exe" "wine $work/cpp.exe" "wine $python"
}

# start_tls_redis starts a server that accepts only TLS, and sets `tls_url`.
start_tls_redis() {
    local port request=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
    "${request[@]}" -subj /CN=ca -out "$work/ca.crt" -keyout "$work/ca.key" 2>/dev/null &&
        "${request[@]}" -subj /CN=server -out "$work/server.crt" -keyout "$work/server.key" -CA "$work/ca.crt" -CAkey "$work/ca.key" \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 2>/dev/null || return
    port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    redis-server --port 0 --tls-port "$port" --bind 127.0.0.1 --save '' --appendonly yes --dir "$work" \
        --tls-auth-clients no --tls-cert-file "$work/server.crt" --tls-key-file "$work/server.key" >"$work/redis.log" &
    cleanup+="; kill $!"
    until redis-cli --tls --cacert "$work/ca.crt" -p "$port" ping >/dev/null 2>&1; do
        kill -0 $! || { cat "$work/redis.log" && return 1; }
        sleep 0.05
    done
    tls_url="rediss://127.0.0.1:$port?sslrootcert=Z:$work/ca.crt"
}

step_stores() {
    local scenarios=(tests/contract/run.py --adapters rust-threads --command "wine $built/examples/contract_adapter.exe threads")
    build_rust_adapter && start_tls_redis || return
    check "servers" scripts/servers.sh run "${scenarios[@]}" --stores postgres mysql redis memcached
    ONCEFLIGHT_TEST_REDIS=$tls_url check "Redis with TLS" "${scenarios[@]}" --stores redis
}

step_cmake() {
    local program options=(-DCMAKE_SYSTEM_NAME=Windows -DCMAKE_C_COMPILER="$cc" -DCMAKE_CXX_COMPILER="$cxx" -DCMAKE_EXE_LINKER_FLAGS=-static)
    check "static-libs-windows is complete" has_static_libs packaging/static-libs-windows
    check "FetchContent" cmake_fetches "${options[@]}"
    for program in shared static; do
        check "FetchContent, $program" prints "1 execution, 4 results" wine "$work/fetch/$program.exe"
    done
    check "find_package" cmake_finds "$work/cmake" "${options[@]}"
    for program in shared static cpp; do
        WINEPATH=Z:$work/cmake/bin check "find_package, $program" prints "$version" wine "$work/find/$program.exe"
    done
}

# Rust for Windows needs Microsoft's linker, and there is no git for Wine. The wheel is therefore built from a clone of
# the repository, around the cross-built DLL.
pip_builds_wheel() {
    build_library && clone_as_on_windows "$work/clone" &&
        wine "$python" -m pip wheel --no-index --no-build-isolation --wheel-dir "Z:$work/wheels" "Z:$work/clone/python" &&
        wine "$python" -m pip install --no-index --target "Z:$work/site" "Z:$(ls "$work"/wheels/*-win_amd64.whl)" &&
        cmp LICENSE-MIT "$(find "$work/site" -name LICENSE-MIT)" && cmp LICENSE-APACHE "$(find "$work/site" -name LICENSE-APACHE)"
}

step_pip() {
    check "pip builds a wheel" pip_builds_wheel
    ONCEFLIGHT_LIBRARY='' PYTHONPATH=Z:$work/site check "the wheel runs the README's program" runs_readme_program wine "$python"
}

run_steps "readme rust c python contract stores cmake pip" "$@"
