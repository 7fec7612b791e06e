#!/usr/bin/env bash
# Runs tests on one version of Python: with_version.sh LIBRARY_DIRECTORY VERSION [SCRIPT]
#
# SCRIPT is in this directory. The default is quick.sh, which runs the tests of `make test-py`.
# The interpreter is pythonVERSION, or else conda-forge's, which micromamba installs in target/.
set -euo pipefail
version=${2:?usage: with_version.sh LIBRARY_DIRECTORY VERSION [SCRIPT]}
libraries=$(realpath "$1")
cd "$(dirname "$0")/../.."

python=python$version
if ! "$python" -c 'import ensurepip' 2>/dev/null; then
    prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/python-$version")
    python=$prefix/bin/python
    [[ -x $python ]] || micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "python=$version"
fi
"$python" -VV
"ffi-tests/python/${3:-quick.sh}" "$libraries" "$python"
