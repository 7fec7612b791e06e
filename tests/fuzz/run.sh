#!/usr/bin/env bash
# Runs a target under libFuzzer: tests/fuzz/run.sh TARGET SECONDS [libFuzzer's options]
#
# TARGET is restore, calls, http1, json, multipart or settings. FUZZ_PROFILE=dev builds faster and fuzzes more slowly.
# Failing inputs go to artifacts/ and the corpus to corpus/ here; git ignores both.
set -euo pipefail
cd "$(dirname "$0")"
target=$1 seconds=$2
shift 2

host=$(rustc -vV | sed -n 's/^host: //p')
# These are the flags of `cargo fuzz`: edge coverage, comparison tracing and AddressSanitizer.
export RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing -Zsanitizer=address -Ccodegen-units=1"
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
profile=${FUZZ_PROFILE:-release}
# A stable Rust accepts the sanitizer's flag only with this variable.
RUSTC_BOOTSTRAP=1 cargo build --locked --profile "$profile" --target "$host" --example "$target"

mkdir -p "corpus/$target" "artifacts/$target" "seeds/$target"
"$CARGO_TARGET_DIR/$host/${profile/#dev/debug}/examples/$target" -max_total_time="$seconds" -timeout=10 -rss_limit_mb=2048 \
    -print_final_stats=1 -artifact_prefix="artifacts/$target/" "$@" "corpus/$target" "seeds/$target"
