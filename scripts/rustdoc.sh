#!/usr/bin/env bash
# A rustdoc wrapper for `cargo test --doc`. It runs the doctests, unless SKIP_DOCTESTS is set. It then
# writes the API reference to $SCRATCH, which checks the links and the markup.
#
# It reuses the dependencies that the tests were built with, whereas `cargo doc` would spend a minute checking them again.
set -euo pipefail
[[ " $* " == *" --test "* ]] || exec rustdoc "$@"
[[ ${SKIP_DOCTESTS:-} ]] || rustdoc "$@"
arguments=()
while (($#)); do
    case $1 in
    --test) ;;
    --test-run-directory | --test-args) shift ;;
    *) arguments+=("$1") ;;
    esac
    shift
done
rustdoc "${arguments[@]}" -D warnings -o "$SCRATCH"
