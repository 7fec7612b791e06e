#!/usr/bin/env bash
# Checks that the README shows the demonstration's source and its real output, and that the
# demonstration stays quick to build.
set -euo pipefail
cd "$(dirname "$0")/.."

# block LANGUAGE: prints the README's first code block in that language.
block() { awk -v fence='```'"$1" '$0 == fence { inside = 1; next } inside && $0 == "```" { exit } inside' README.md; }

diff <(block rust) demo/examples/threads.rs
diff <(block text) <(bash -c "$(block sh | grep '^cargo run')")

crates=$(cargo tree --locked -p onceflight-demo -e normal,build --prefix none | cut -d' ' -f1,2 | sort -u | wc -l)
echo "the demonstration compiles $crates crates"
((crates <= 25))
