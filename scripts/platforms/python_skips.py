"""A pytest plugin that skips, by name, the tests that the current platform cannot run."""

from __future__ import annotations

import sys
from fnmatch import fnmatchcase

import pytest

# Each entry has a reason, and patterns for FILE::TEST. The patterns ignore the test's class.
EVERYWHERE = {
    "needs a package that packages.txt omits": """
        fastapi_cases::test_an_unreachable_database_is_reported_as_unavailable
        flask_cases::test_an_unreachable_database_is_reported_as_unavailable
    """,
}
MACOS = {"on macOS, another copy of SQLite releases the store's locks": "test_sqlite_file_locks::*"}
WINDOWS = {
    "calls fork": """
        *::test*_fork*
        test_capi::test_a_child_is_told_and_opens_its_own
        test_capi_batches::test_freeing_a_batch_blocks_only_the_keys_that_it_returned
        test_event_log::test_exit_waits_for_an_event_that_is_being_logged
        test_process::test_a_closed_table_stays_closed
        test_process::test_a_lead_of_the_parent_s_is_refused
        test_process::test_a_loop_of_the_child_s_own
        test_process::test_a_table_opens_anew_in_each_child
        test_process::test_the_child_finalizes_nothing_of_its_parent_s
        test_sqlite_file_locks::test_a_child_keeps_no_lock_of_a_killed_parent
        test_store::test_a_file_is_closed_with_its_table
        test_store::test_a_file_that_the_parent_has_used_is_refused_to_its_children
        test_store::test_each_worker_opens_its_own
        test_wsgi::test_each_process_has_a_table_of_its_own
    """,
    "uses signals": """
        test_process::test_ctrl_c_ends_a_begin
        test_process::test_ctrl_c_ends_a_run
        test_process::test_other_signals_are_handled_while_the_main_thread_waits
        test_run::test_a_time_limit_ends_the_work_of_its_caller_alone
        test_store::test_ctrl_c_ends_a_wait_for_another_process
    """,
    "calls another Unix function": """
        test_capi_queue::test_a_freed_queue_passes_its_offers_on
        test_capi_queue::test_close_is_an_event_too
        test_capi_queue::test_the_descriptor_tells_of_an_outcome
        test_capi_queue::test_timeout_0_is_told_at_once_and_others_by_event
        test_capi_without_structs::test_library_stays_loaded_after_dlclose
        test_sessions::test_memory_is_given_back
        test_table::test_responses_are_freed
    """,
    "needs a boot ID": """
        test_once::test_a_clock_change_expires_no_response
    """,
    "needs a thread switch interval of less than a millisecond": """
        test_settling::test_two_threads_settle_one_lead
    """,
}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    skips = {**EVERYWHERE, **{"darwin": MACOS, "win32": WINDOWS}.get(sys.platform, {})}
    for item in items:
        name = f"{item.path.stem}::{item.name}"
        for reason, patterns in skips.items():
            if any(fnmatchcase(name, pattern) for pattern in patterns.split()):
                item.add_marker(pytest.mark.skip(reason=reason))
