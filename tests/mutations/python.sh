# shellcheck shell=bash
# Mutation tests for the shared library. Each mutation must make the named Python test fail.

# mutation NAME PACKAGE TEST FILE PERL: TEST must fail on PACKAGE's library after PERL is applied to FILE.
locks=src/ffi/file_locks.rs tests=test_sqlite_file_locks.py::TwoCopies

mutation two-sqlites-are-one-owner onceflight-c $tests::test_nothing_is_done_twice_while_sqlite3_opens_and_closes_the_file $locks \
    's/\n        replace_calls\(\);/\n        let _ = replace_calls;/'
mutation two-sqlites-closing-unlocks onceflight-c $tests::test_closing_a_table_keeps_the_locks_of_sqlite3 $locks \
    's/let unlocked = self\.lock\(F_WRLCK\)/let unlocked = true/'
mutation two-sqlites-child-keeps-locks onceflight-c $tests::test_a_child_keeps_no_lock_of_a_killed_parent $locks \
    's/libc::close\(descriptor\.fd\)/descriptor.fd/'
mutation two-sqlites-close-the-programs-files onceflight-c $tests::test_kept_descriptors_that_the_program_has_closed_are_forgotten \
    $locks 's/!self\.is_closed \|\|/$& true ||/'
