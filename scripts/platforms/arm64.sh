#!/usr/bin/env bash
# Builds the C library for Linux on ARM64, and runs the C and C++ tests under QEMU.
set -euo pipefail
# shellcheck source=scripts/platforms/environment.sh
. "$(dirname "$0")/environment.sh"
use_target aarch64-unknown-linux-gnu

# The tests need only these features, and `make dist` compiles the others for ARM64.
cargo rustc --locked --release --package onceflight-c --no-default-features --features "http sqlite" --crate-type staticlib
ffi-tests/run.sh "$built" arm64
