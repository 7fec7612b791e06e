#!/usr/bin/env bash
# Runs the README's commands on Linux, with the default limits of a Mac that has ten cores and 8 GB of memory.
set -euo pipefail
# shellcheck source=scripts/platforms/environment.sh
. "$(dirname "$0")/environment.sh"
export CARGO_TARGET_DIR=$platforms/build/mac-limits
# A test that cannot start all its threads may hang instead of failing.
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER='timeout --foreground --verbose 20m'

cc -Wall -Werror -shared -fPIC scripts/platforms/mac_limits.c -o "$work/mac_limits.so"
ulimit -n 256
LD_PRELOAD=$work/mac_limits.so RUST_TEST_THREADS=10 run_readme_commands
