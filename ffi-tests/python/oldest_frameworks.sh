#!/usr/bin/env bash
# Runs the web tests on the oldest frameworks that python/pyproject.toml declares: oldest_frameworks.sh LIBRARY_DIRECTORY
set -euo pipefail
ONCEFLIGHT_LIBRARY=$(realpath "${1:?name the directory of libonceflight.so}")/libonceflight.so
export ONCEFLIGHT_LIBRARY
cd "$(dirname "$0")/../.."
environment=${CARGO_TARGET_DIR:-target}/oldest-frameworks

# FastAPI chooses its own Starlette, which is even older than the declared one.
pins=$(python3 -c '
import pathlib, tomllib
extras = tomllib.loads(pathlib.Path("python/pyproject.toml").read_text())["project"]["optional-dependencies"]
print(*{package.replace(">=", "==") for name in ("django", "fastapi", "flask") for package in extras[name]})')
read -ra frameworks <<<"$pins"
# That Starlette's test client needs an argument that httpx 0.28 has removed.
others=(
    pytest 'httpx<0.28' aiosqlite djangorestframework flask-cors flask-login flask-sqlalchemy flask-wtf gevent gunicorn
    python-multipart trio uvicorn 'psycopg[binary]'
)
python3 -m venv "$environment"
"$environment/bin/pip" install -q --disable-pip-version-check --no-compile \
    --constraint ffi-tests/python/constraints-oldest.txt "${frameworks[@]}" "${others[@]}"

# The applications in these tests use features of newer frameworks.
needs_newer=(
    # They set size limits for one request.
    flask_cases.py::Requests::test_a_view_sets_its_own_limits
    test_route_key_cookies.py::test_an_upload_reaches_a_flask_view_that_raises_the_limit
    fastapi_cases.py::Endpoints::test_an_endpoint_can_read_its_body_with_its_own_limits
    # They commit in a dependency after the response. The oldest FastAPI ends its dependencies before the response.
    fastapi_session_cases.py::Sessions::test_a_response_isnt_stored_if_a_dependency_cant_commit
    fastapi_session_cases.py::Sessions::test_only_database_works_with_each_session_style
    fastapi_session_cases.py::FailuresAfterTheResponse
    fastapi_session_cases.py::Streams::test_a_streams_writes_commit_before_its_response
    # Its teardown ends the view's own transaction before the stream begins. The oldest Flask runs teardown afterwards.
    flask_transaction_cases.py::TransactionsWithExplicitBegin::test_a_stream_holds_no_write_lock
)

# The tests use SQLite, because the other steps of a suite share its database servers.
unset "${!ONCEFLIGHT_TEST_@}"
status=0
for file in ffi-tests/python/{django,flask,fastapi}*_cases.py \
    ffi-tests/python/test_{credentials,route_key_cookies,incomplete_bodies,framework_conformance}.py; do
    echo "$file"
    "$environment/bin/pytest" -q --tb=short "${needs_newer[@]/#/--deselect=ffi-tests/python/}" "$file" || status=1
done
exit $status
