#!/usr/bin/env bash
# Checks a released C program, the interfaces for Asio and Python, and Python's stored data against the libraries in a
# directory: run.sh LIBRARIES
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
libraries=$(cd "${1:?where are the libraries?}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
ln -s "$libraries/libonceflight.so" "$work/libonceflight.so.0" # the name that released programs ask for
gcc -std=c11 -Wall -Wextra -Wpedantic -Werror -I"$here/../../include" "$here/interface.c" "$libraries/libonceflight.so" \
    -o "$work/interface"
LD_LIBRARY_PATH=$work "$work/interface"
"$here/structs.sh" "$libraries"

if g++ -E -x c++ - <<<'#include <asio/bind_cancellation_slot.hpp>' &>/dev/null; then
    g++ -std=c++20 -Wall -Wextra -Wpedantic -Werror -Wno-unused -fsyntax-only -I"$here/../../include" "$here/asio.cpp"
else
    echo "SKIPPED asio.cpp: Asio is missing or too old"
    echo "asio.cpp: 0 passed, 0 failed, 1 skipped"
fi

load='import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.stdin.read())'
python3 -c "$load" "$work/records.db" <"$here/stored/records.sql"
export ONCEFLIGHT_LIBRARY=$libraries/libonceflight.so PYTHONPATH=$here/../../python
"$here/../../scripts/tools.sh"
python=$(cd "$here/../.." && realpath "${CARGO_TARGET_DIR:-target}")/tools/bin/python
"$python" "$here/interface.py"
python3 "$here/middlewares.py" read "$work/records.db" wsgi asgi

# These servers are private, because other tests pause the shared ones.
PYTHONPATH=$PYTHONPATH:$here/formats env -u ONCEFLIGHT_TEST_SERVERS "$here/../../scripts/servers.sh" run \
    "$python" -m unittest cookies credentials functions locks readers rejections sessions tables unkept views
