#!/usr/bin/env bash
# Runs the examples in other languages as servers: languages.sh LIBRARIES, the directory where they were built.
# `scripts/setup.sh nightly` installs the languages.
set -u
root=$(cd "$(dirname "$0")/.." && pwd)
libraries=$(cd "${1:?where are the libraries?}" && pwd) || exit 2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 711 "$work" # Under root, the database servers run as other users, and keep their files below this directory.
"$root/packaging/install.sh" "$work" "$libraries" || exit 1
export TMPDIR=$work LD_LIBRARY_PATH=$work/lib PKG_CONFIG_PATH=$work/lib/pkgconfig NODE_PATH=$work/node_modules
export GO111MODULE=off GOCACHE=$work/cache # the usual cache remembers where the library was
cd "$root/examples" || exit 1

# shellcheck source=scripts/checks.sh
. "$root/scripts/checks.sh"
serves() { check "$1" timeout 300 python3 "$root/ffi-tests/languages/server_test.py" "${@:2}"; }
serves_on_threads() { NO_THREADS=$work/no-threads serves "$1" env LD_PRELOAD="$work/no_threads.so" "${@:2}"; }
round_trips() { check "$1" prints "all values are equal" timeout 300 "${@:2}"; }
runs_once() { check "$1's finished work" prints "executions: 1" timeout 300 "${@:2}"; }

npm install --silent --no-fund --no-audit --prefix "$work" koffi@3
serves Node node node/server.js PORT
round_trips "Node's values" node ../ffi-tests/languages/values.js
runs_once Node node ../ffi-tests/languages/finished_work.js

check "building no_threads.c" cc -Wall -Werror -shared -fPIC -o "$work/no_threads.so" ../ffi-tests/languages/no_threads.c
serves_on_threads Ruby ruby ruby/server.rb PORT
round_trips "Ruby's values" ruby ../ffi-tests/languages/values.rb
runs_once Ruby ruby ../ffi-tests/languages/finished_work.rb

mkdir "$work/go" && cp go/once.go ../ffi-tests/languages/many_goroutines.go "$work/go"
check "building Go" go build -o "$work/server" go/once.go go/server.go
serves Go "$work/server" PORT
check "building Go with many callers" env -C "$work/go" go build -o "$work/waiting" .
check "Go with many callers" prints "20000 callers, 1 execution" timeout 300 "$work/waiting"
mkdir "$work/finished" && cp go/once.go ../ffi-tests/languages/finished_work.go "$work/finished"
runs_once Go env -C "$work/finished" go run .
mkdir "$work/depths" && cp go/once.go ../ffi-tests/languages/stack_depths.go "$work/depths"
check "Go at any stack depth" prints "2000 callers" timeout 300 env -C "$work/depths" go run .

check "building Java" javac -d "$work" -cp /usr/share/java/jna.jar java/Once.java java/Server.java \
    ../ffi-tests/languages/FinishedWork.java
serves Java java -cp "/usr/share/java/jna.jar:$work" Server PORT
runs_once Java java -cp "/usr/share/java/jna.jar:$work" FinishedWork
check "building C#" mcs -out:"$work/Server.exe" csharp/Once.cs csharp/Server.cs
serves_on_threads "C#" mono "$work/Server.exe" PORT
check "building C#'s test" mcs -out:"$work/FinishedWork.exe" csharp/Once.cs ../ffi-tests/languages/FinishedWork.cs
runs_once "C#" mono "$work/FinishedWork.exe"
HAS_STORE=1 PHP_CLI_SERVER_WORKERS=8 serves PHP php -d ffi.enable=1 -S 127.0.0.1:PORT php/server.php
runs_once PHP php -d ffi.enable=1 ../ffi-tests/languages/finished_work.php
check "PHP's transactions" "$root/scripts/servers.sh" run python3 "$root/ffi-tests/languages/together_test.py"
check LuaJIT prints done timeout 300 luajit -e "
    local ffi = require 'ffi'
    ffi.cdef(io.open('$work/include/onceflight-ffi.h'):read('*a'))
    print(ffi.string(ffi.load('libonceflight.so.1').onceflight_strerror(0)))"
report
