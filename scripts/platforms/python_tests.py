"""Runs the portable Python tests with the current interpreter: python_tests.py [NAME...]

A NAME is that of a file in ffi-tests/python, without its suffix. The library is $ONCEFLIGHT_LIBRARY, or else the one
that `cargo build --package onceflight-c` has built. The interpreter needs the packages in packages.txt.
"""

from __future__ import annotations

import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
LIBRARY = {"darwin": "libonceflight.dylib", "win32": "onceflight.dll"}.get(sys.platform, "libonceflight.so")

# The other files need web servers, database servers, a browser, Linux, or further packages.
PORTABLE = """
    django_cases fastapi_cases fastapi_dependency_cases fastapi_session_cases flask_cases flask_payment_cases
    flask_transaction_cases records_cases test_aio test_asgi test_cache test_capi test_capi_batches test_capi_cache
    test_capi_http test_capi_http_classify test_capi_misuse test_capi_queue test_capi_replace test_capi_sessions
    test_capi_settling test_capi_sql_steps test_capi_without_structs test_closed_tables test_copies test_dedupe
    test_default_key test_durations test_error_ttl test_event_log test_fast_arguments test_fast_path test_followers
    test_foreground_generators test_generators test_http_options test_keys test_locks test_memory_limit
    test_nothing_happened test_once test_open_transaction test_pages test_platform_parts test_process test_refresh
    test_refresh_arguments test_run test_run_many test_sessions test_settling test_sizes test_snapshots
    test_sqlite_file_locks test_sqlite_wal test_stale test_store test_store_aio test_store_records test_table
    test_typed_json test_unique_keys test_unshareable_results test_waits test_weigher test_wrappers test_wsgi
    test_closed_loops test_collection test_handles test_builtins test_capi_handles test_store_local_tier
""".split()


def main() -> int:
    # The servers' tests would triple the duration, and the contract's scenarios cover the servers.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ONCEFLIGHT_TEST_")}
    environment.setdefault("ONCEFLIGHT_LIBRARY", str(ROOT / "target" / "debug" / LIBRARY))
    environment["PYTHONPATH"] = os.pathsep.join(filter(None, [str(HERE), os.environ.get("PYTHONPATH")]))
    environment["ONCEFLIGHT_TEST_WSGI_PYTHON"] = sys.executable
    environment["COLUMNS"] = "200"
    pytest = [sys.executable, "-m", "pytest", "-p", "python_skips", "-q", "-rsfE", "--no-fold-skipped", "--tb=short"]
    failed = False
    # Each file has its own process, because many tests change global state.
    for name in sys.argv[1:] or PORTABLE:
        if name.startswith("fastapi_") and not find_spec("_ssl"):
            print(f"{name}: 0 passed, 1 skipped: the whole file, because this Python lacks ssl", flush=True)
            continue
        print(name, flush=True)
        result = subprocess.run([*pytest, f"ffi-tests/python/{name}.py"], cwd=ROOT, env=environment)
        failed |= result.returncode != 0
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
