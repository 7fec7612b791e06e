#!/usr/bin/env bash
# Installs pytest, Python's linters, and the packages that the Python tests need, into target/tools.
#
#   tools.sh            installs the pinned versions, so that a new release of a framework cannot fail an unrelated commit
#   tools.sh --nightly  adds the pinned packages of the nightly tests
#   tools.sh --newest   installs the newest versions of all test packages
#   tools.sh --pin      pins the newest versions in ffi-tests/python/constraints.txt
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${CARGO_TARGET_DIR:-target}/tools
lists=ffi-tests/python
checkers=(ruff==0.17.8 mypy==2.5.0 pytest==9.2.0)
packaging_tools=(build pdoc==16.0.0 twine) # `make nightly-packaging` installs these elsewhere, with the same constraints.

# The tests import a small part of these packages. Compiling all of them would double the installation time.
install() {
    [[ -x $tools/bin/python ]] || python3 -m venv "$tools"
    "$tools/bin/python" -m pip install -q --disable-pip-version-check --no-compile "${checkers[@]}" \
        -r $lists/packages.txt "$@"
}

case ${1:-} in
'')
    wanted=$(echo "${checkers[@]}" && cat $lists/packages.txt $lists/constraints.txt)
    [[ $wanted != "$(cat "$tools/pinned.txt" 2>/dev/null)" ]] || exit 0
    install -c $lists/constraints.txt
    echo "$wanted" >"$tools/pinned.txt"
    ;;
--nightly) install -c $lists/constraints.txt -r $lists/packages-nightly.txt ;;
--newest)
    rm -f "$tools/pinned.txt"
    install --upgrade --upgrade-strategy eager -r $lists/packages-nightly.txt
    ;;
--pin)
    rm -rf "$tools"
    install -r $lists/packages-nightly.txt "${packaging_tools[@]}"
    constraints=$(grep '^#' $lists/constraints.txt && "$tools/bin/python" -m pip freeze --all --exclude pip)
    echo "$constraints" >$lists/constraints.txt
    ;;
*)
    sed -n '2,/^set /s/^# \?//p' "$0" >&2
    exit 2
    ;;
esac
