#!/usr/bin/env bash
# Installs pytest, Python's linters, and the packages that the Python tests need, into target/tools.
#
#   tools.sh            installs the pinned versions, so that a new release of a framework cannot fail an unrelated commit
#   tools.sh --newest   upgrades the test packages, and adds those of the nightly tests
#   tools.sh --pin      pins the newest versions in ffi-tests/python/constraints.txt
#
# With ONCEFLIGHT_NEWEST_PACKAGES set, as in `make nightly`, a call without an option keeps the installed versions.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${CARGO_TARGET_DIR:-target}/tools
lists=ffi-tests/python
checkers=(ruff==0.17.8 mypy==2.5.0 pytest==9.2.0)

# The tests import a small part of these packages. Compiling all of them would double the installation time.
install() {
    [[ -x $tools/bin/python ]] || python3 -m venv "$tools"
    "$tools/bin/python" -m pip install -q --disable-pip-version-check --no-compile "${checkers[@]}" \
        -r $lists/packages.txt "$@"
}

case ${1:-} in
'')
    [[ -z ${ONCEFLIGHT_NEWEST_PACKAGES:-} ]] || exit 0
    wanted=$(echo "${checkers[@]}" && cat $lists/packages.txt $lists/constraints.txt)
    [[ $wanted != "$(cat "$tools/pinned.txt" 2>/dev/null)" ]] || exit 0
    install -c $lists/constraints.txt
    echo "$wanted" >"$tools/pinned.txt"
    ;;
--newest)
    rm -f "$tools/pinned.txt"
    install --upgrade --upgrade-strategy eager -r $lists/packages-nightly.txt
    ;;
--pin)
    rm -rf "$tools"
    install
    constraints=$(grep '^#' $lists/constraints.txt && "$tools/bin/python" -m pip freeze)
    echo "$constraints" >$lists/constraints.txt
    ;;
*)
    sed -n '2,/^set /s/^# \?//p' "$0" >&2
    exit 2
    ;;
esac
