# shellcheck shell=bash
# Mutation tests for the unit tests of the command. Each mutation must make the named test fail.

mutation unread-woken-early onceflight server::unread::tests::waiting_stream_is_not_woken_periodically \
    src/bin/onceflight/server/unread.rs 's/remaining\(\)\.max\(CHECK_INTERVAL\)/CHECK_INTERVAL/'
