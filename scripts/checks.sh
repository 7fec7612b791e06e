# shellcheck shell=bash
# Helpers for test scripts. A script sets `work` to a temporary directory, calls `check` for each test, and ends with
# `report`. suite.py adds up the counts that `check` prints.
failed=
total_passed=0 total_failed=0

# check NAME COMMAND... counts as one test, unless the command prints its own "N passed, N failed". The command runs in
# the current shell, so that it can wait for the script's background jobs.
check() {
    local code=0 counts
    "${@:2}" >"$work/output" 2>&1 || code=$?
    sed "s|^|$1: |" "$work/output"
    ((code == 0)) || { failed=yes && echo "$1: FAILED with exit code $code: ${*:2}"; }
    if ! counts=$(grep -a '[0-9] passed, ' "$work/output"); then
        counts="$((code == 0)) passed, $((code != 0)) failed"
        echo "$1: $counts"
    fi
    [[ ! $counts =~ ([0-9]+)\ passed ]] || total_passed=$((total_passed + BASH_REMATCH[1]))
    total_failed=$((total_failed + (code != 0)))
}

# prints TEXT COMMAND... succeeds if the command prints exactly TEXT.
prints() {
    local printed
    printed=$("${@:2}") && [[ $printed == "$1" ]] || { echo "expected \"$1\", got \"$printed\"" && return 1; }
}

report() { [[ -z $failed ]]; }
