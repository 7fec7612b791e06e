#!/usr/bin/env bash
# Builds the first release from git, and uses it to write the top-level files of stored/. record.sh covers 5f91736.
set -euo pipefail
cd "$(dirname "$0")/../.."
[[ -n ${ONCEFLIGHT_TEST_SERVERS:-} ]] || exec scripts/servers.sh run tests/released/write.sh
stored=$PWD/tests/released/stored
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

old=$target/released
tests/released/old.sh build --locked --all-features --example released --bin onceflight
tests/released/old.sh rustc --locked --lib --features capi,stores --crate-type cdylib
"$old/target/debug/examples/released" write "$work"
ONCEFLIGHT_LIBRARY=$old/target/debug/libonceflight.so PYTHONPATH=$old/python \
    python3 tests/released/middlewares.py write "$work/records.db" wsgi asgi "$old/target/debug/onceflight"

# The expired record must be expired whenever the fixture is loaded.
sqlite3 "$work/records.db" "UPDATE onceflight_records SET expires = 0 WHERE key = CAST('expired' AS BLOB)"
psql -q "$ONCEFLIGHT_TEST_POSTGRES" -c "UPDATE onceflight_records SET expires_at = '1970-01-01' WHERE key = 'expired'"
for name in records sessions; do sqlite3 "$work/$name.db" .dump >"$work/$name.sql"; done
pg_dump --inserts --no-owner --no-privileges "$ONCEFLIGHT_TEST_POSTGRES" |
    sed -E '/^(--|SET |\\|SELECT pg_catalog.set_config|$)/d' >"$work/postgres.sql"
cp "$work"/*.{sql,records,items,told,snapshot,rows} "$stored"
