#!/usr/bin/env bash
# What calls cost, in instructions and allocations, against tests/cost/bounds.txt: cost.sh
# The library is optimized as it is shipped. It has tables over a store, which each call of C has to tell from those in
# memory, but of the stores only the one in memory.
# The workloads named cpp_* go through the C++ header, and use the shared library with FEATURES=core.
# With --record, the bounds are written anew: 3 % above the instructions measured, and the very allocations.
#
# Instructions are callgrind's, of the calling thread: what 2 N rounds have more than N, divided by N, so that
# start-up drops out. They repeat from run to run where compiler and C library are the same; times never do. What the
# kernel does isn't in them, and a look at the clock is a system call here, where it usually is none.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."

bounds=tests/cost/bounds.txt
rounds=10000 # as in tests/cost/meter.rs
slack=3      # per cent

unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS # they would change what is counted
program=$(cargo test --locked --release --package onceflight-instrumented --test cost --no-run --message-format=json |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
toolchain="$(rustc --version | cut -d' ' -f1,2), g++ $(g++ -dumpversion), $(uname -m), $(getconf GNU_LIBC_VERSION || echo 'another C library')"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The library has its own directory, so that it doesn't replace a full build in target/release.
core_target=${CARGO_TARGET_DIR:-target}/cost-core
cargo build --locked --release --package onceflight-c --no-default-features --target-dir "$core_target"
cp "$core_target/release/libonceflight.so" "$work/libonceflight.so.0"
g++ -std=c++17 -O2 -Wall -Wextra -Werror -pthread -Iinclude tests/cost/cpp.cpp "$work/libonceflight.so.0" \
    -Wl,-rpath,"$work" -o "$work/cpp"

workloads() { "$program" workloads && "$work/cpp" workloads; }
program_of() { if [[ $1 == cpp_* ]]; then echo "$work/cpp"; else echo "$program"; fi; }

# One core and no environment, whatever the machine: the environment decides where the stack begins.
core=$(taskset -cp $$ | sed 's/.*: \([0-9]*\).*/\1/')
bare=(env -i PATH="$PATH" taskset -c "$core")

# total WORKLOAD ROUNDS: all instructions of the main thread.
total() {
    "${bare[@]}" valgrind --tool=callgrind --separate-threads=yes --callgrind-out-file="$work/callgrind" \
        "$(program_of "$1")" measure "$1" "$2" >"$work/log" 2>&1 || { cat "$work/log" >&2 && return 1; }
    sed -n 's/^summary: *//p' "$work/callgrind-01"
}

# instructions WORKLOAD: those of an iteration, rounded up.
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

# allocations WORKLOAD: those of an iteration.
allocations() {
    local count
    count=$("$(program_of "$1")" measure "$1" $rounds)
    awk "BEGIN { print $count / $rounds }"
}

# A counter that counts nothing would find everything cheap.
planted=$(instructions planted)
if ((planted <= 100 || $("$program" measure planted $rounds) != rounds)); then
    echo "the planted cost was not counted: this check checks nothing"
    exit 1
fi

if [[ ${1:-} == --record ]]; then
    echo "# The most that an iteration of each workload may cost: instructions, allocations.
# Written by scripts/cost.sh --record; the workloads are in tests/cost.
# Recorded with $toolchain." >"$work/bounds"
    while read -r name _; do
        printf '%-20s %8d %8s\n' "$name" $((($(instructions "$name") * (100 + slack) + 99) / 100)) \
            "$(allocations "$name")"
    done < <(workloads) >>"$work/bounds"
    cp "$work/bounds" "$bounds"
fi

grep -qF "$toolchain" "$bounds" || echo "These bounds are of other tools than $toolchain: some difference may be theirs."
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
    ((measured <= ${bound:-0})) || failed=1 verdict='  TOO MUCH'
    printf '%-20s %12s %8s %8s%s\n' "$name" "$measured" "$bound" "$goal" "$verdict"
done < <(workloads)
exit $failed
