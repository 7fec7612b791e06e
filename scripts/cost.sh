#!/usr/bin/env bash
# Checks the instructions and allocations of each workload against tests/cost/bounds.txt: cost.sh [--record]
# The library is optimized like a release. It includes store-backed tables, because each C call has to distinguish them
# from in-memory tables, but its only store is MemoryStore.
# The workloads named cpp_* go through the C++ header, and use the shared library with FEATURES=core.
# --record rewrites the bounds, to 3% above the measured instructions and to exactly the measured allocations.
#
# Callgrind counts the calling thread's instructions for N and for 2N rounds. The difference, divided by N, excludes
# startup. Unlike times, these counts are reproducible with the same compiler and C library. They don't include the
# kernel's work, and reading the clock is a system call under callgrind, although it normally isn't.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."

bounds=tests/cost/bounds.txt
rounds=10000 # This must match tests/cost/meter.rs.
slack=3      # percent

unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS RUSTC_WORKSPACE_WRAPPER # These would change the generated code.
program=$(cargo test --locked --release --package onceflight-instrumented --test cost --no-run --message-format=json |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
toolchain="$(rustc --version | cut -d' ' -f1,2), g++ $(g++ -dumpversion), $(uname -m), $(getconf GNU_LIBC_VERSION || echo 'another C library')"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The library has its own directory, so that it doesn't replace a full build in target/release.
core_target=${CARGO_TARGET_DIR:-target}/cost-core
cargo build --config packaging/libraries.toml --locked --release --package onceflight-c --no-default-features \
    --target-dir "$core_target"
cp "$core_target/release/libonceflight.so" "$work/libonceflight.so.1"
g++ -std=c++17 -O2 -Wall -Wextra -Werror -pthread -Iinclude tests/cost/cpp.cpp "$work/libonceflight.so.1" \
    -Wl,-rpath,"$work" -o "$work/cpp"

workloads() { "$program" workloads && "$work/cpp" workloads; }
program_of() { if [[ $1 == cpp_* ]]; then echo "$work/cpp"; else echo "$program"; fi; }

# The workloads run on one core and with an empty environment, whose size would otherwise shift the stack's alignment.
core=$(taskset -cp $$ | sed 's/.*: \([0-9]*\).*/\1/')
# The heap's layout decides whether calloc has to clear a table's 64 KiB of hints. With `rep stosb`, callgrind would
# count each of those bytes, which adds six instructions per round.
without_rep_stosb=glibc.cpu.x86_rep_stosb_threshold=$((1 << 30))
bare=(env -i PATH="$PATH" GLIBC_TUNABLES="$without_rep_stosb" taskset -c "$core")

# total WORKLOAD ROUNDS prints the instructions of the main thread.
total() {
    "${bare[@]}" valgrind --tool=callgrind --separate-threads=yes --callgrind-out-file="$work/callgrind" \
        "$(program_of "$1")" measure "$1" "$2" >"$work/log" 2>&1 || { cat "$work/log" >&2 && return 1; }
    sed -n 's/^summary: *//p' "$work/callgrind-01"
}

# instructions WORKLOAD prints the instructions per iteration, rounded up.
instructions() {
    local once twice
    # A workload named background_* runs one iteration per 100 rounds, and only the library's threads are counted.
    if [[ $1 == background_* ]]; then
        rm -f "$work"/callgrind-*
        total "$1" $rounds >/dev/null
        rm "$work/callgrind-01"
        awk -v n=$((rounds / 100)) '$1 == "summary:" { sum += $2 } END { print int(sum / n); exit !sum }' "$work"/callgrind-*
        return
    fi
    once=$(total "$1" $rounds)
    twice=$(total "$1" $((2 * rounds)))
    echo $(((twice - once + rounds - 1) / rounds))
}

# allocations WORKLOAD prints the allocations per iteration.
allocations() {
    local count
    count=$("$(program_of "$1")" measure "$1" $rounds)
    awk "BEGIN { print $count / $rounds }"
}

# A workload with a known cost shows that the counters work. Broken counters would pass every bound.
planted=$(instructions planted)
if ((planted <= 100 || $("$program" measure planted $rounds) != rounds)); then
    echo "the counters are broken: they missed the cost of the planted workload"
    exit 1
fi

if [[ ${1:-} == --record ]]; then
    echo "# The maximum instructions and allocations per iteration of each workload.
# Written by scripts/cost.sh --record; the workloads are in tests/cost.
# Recorded with $toolchain." >"$work/bounds"
    while read -r name _; do
        printf '%-20s %8d %8s\n' "$name" $((($(instructions "$name") * (100 + slack) + 99) / 100)) \
            "$(allocations "$name")"
    done < <(workloads) >>"$work/bounds"
    cp "$work/bounds" "$bounds"
fi

grep -qF "$toolchain" "$bounds" || echo "The bounds were not recorded with $toolchain, which may explain a difference."
failed=0
"$program" || failed=1 # The Rust program checks its own allocations.
while read -r name _; do
    measured=$(allocations "$name")
    awk -v name="$name" -v measured="$measured" '$1 == name && measured <= $3 { ok = 1 } END { exit !ok }' "$bounds" ||
        { echo "$name: $measured allocations an iteration exceed its bound" && failed=1; }
done < <("$work/cpp" workloads)
printf '%-20s %12s %8s %8s\n' "an iteration" instructions bound goal
while read -r name goal; do
    measured=$(instructions "$name")
    bound=$(awk -v name="$name" '$1 == name { print $2 }' "$bounds")
    verdict=
    ((measured <= ${bound:-0})) || failed=1 verdict='  OVER THE BOUND'
    printf '%-20s %12s %8s %8s%s\n' "$name" "$measured" "$bound" "$goal" "$verdict"
done < <(workloads)
exit $failed
