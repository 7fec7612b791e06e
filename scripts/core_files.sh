#!/usr/bin/env bash
# Prints the source files of the core library in a directory, as the compiler listed them: core_files.sh LIBRARIES
# Fails if one of them belongs to the stores, HTTP or the command. src/README.md promises that none does.
set -euo pipefail
dependencies=$(realpath "${1:?usage: core_files.sh LIBRARIES}")/libonceflight.d
cd "$(dirname "$0")/.."

# A file in a new folder fails the check until someone decides that the folder belongs to the core.
core='^src/(asynchronous|error|ffi|fingerprint|platform|session|table)/'
core+='|^(build|capi/src/lib|src/(error|hash|lib|response))\.rs$'
# These files of the tools are in the core's folders.
tools='^src/ffi/(http/.*|(admin|file_locks|sql|sql_steps|backend/http|backend/store)\.rs)$'
tools+='|^src/(asynchronous/(run|run_scoped|store)|platform/(file|oneshot))\.rs$'

# The file is a rule for make, which xargs splits correctly even if a path has spaces.
files=$(sed 's/^[^:]*://' "$dependencies" | xargs realpath --relative-to=. | sort -u)
foreign=$(grep -vE "$core" <<<"$files" || true; grep -E "$tools" <<<"$files" || true)
if [[ $foreign ]]; then
    printf 'ERROR: the core library is compiled from files outside the core:\n%s\n' "$foreign" >&2
    exit 1
fi
echo "$files"
