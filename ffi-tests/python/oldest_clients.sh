#!/usr/bin/env bash
# Runs the tests of the HTTP clients with urllib3 1.26: oldest_clients.sh LIBRARY_DIRECTORY PYTHON
#
# The other packages are the last releases for Python 3.9. httpx2 does not support that version.
set -euo pipefail
python=${2:?usage: oldest_clients.sh LIBRARY_DIRECTORY PYTHON}
ONCEFLIGHT_LIBRARY=$(realpath "$1")/libonceflight.so
export ONCEFLIGHT_LIBRARY
venv=$(mktemp -d)
trap 'rm -rf "$venv"' EXIT
"$python" -m venv "$venv"
cd "$(dirname "$0")"

"$venv/bin/pip" install -q --disable-pip-version-check --no-compile pytest==8.4.2 pluggy==1.6.0 urllib3==1.26.20 \
    requests==2.32.5 httpx==0.28.1 anyio==4.12.1 trio==0.31.0 'django==4.2.*' 'flask==3.1.*' starlette==0.49.3

# This version of pytest cannot end a test that hangs, so each file has a timeout.
status=0
for file in client_*.py; do
    echo "$file"
    timeout 600 "$venv/bin/pytest" -q --tb=short --all "$file" || status=1
done
exit $status
