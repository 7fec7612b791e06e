"""Configures pytest for the Python tests.

The library under test is $ONCEFLIGHT_LIBRARY, or else target/release/libonceflight.so. Tests that need a database
server run if its URL is set, as it is under `scripts/servers.sh run`.
"""

import os
import re
import sys

import pytest

# The `nightly` marker is set here, because several of these files must stay as they were first released.
NIGHTLY = re.compile(
    r"""test_wheel\.
    | test_django\.Mutations
    | test_django\.KilledWorkers\.test_on_
    | test_(flask|fastapi)\.\w+\.test_killed_workers_
    | test_framework_conformance\.(?!Frameworks\.test_flask$)
    | test_http_clients\..*test_urllib3_before_2
    | test_browser\w*\.
    | test_wsgi_conformance\..*test_waitress
    | test_asgi_conformance\..*test_(in_memory|hypercorn)
    | test_servers\.(?!Flask\.test_(gunicorn_threads|uwsgi)$|Starlette\.test_uvicorn$)
    | test_client_tracker\..*test_more_clients
    | test_[aw]sgi_servers\.(?!DjangoUnderGunicornThreadsOverPostgres|StarletteUnderUvicornOverSqlite)
    | test_store\.ProcessesOn\w+\.(?!test_a_forked_child)
    | test_(stale|unshareable_results|keys)\.\w+OnPostgres
    """,
    re.VERBOSE,
)


def pytest_addoption(parser):
    parser.addoption(
        "--all",
        action="store_true",
        help="also run the nightly tests and repeat store tests on every server; needs packages-nightly.txt",
    )


def pytest_configure(config):
    if config.getoption("--all"):
        os.environ["ONCEFLIGHT_TEST_ALL"] = "1"
    # The tests start hundreds of processes, each of which would otherwise compile the package again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    # This puts the package on the path, which a test file may import before anything else.
    import support  # noqa: F401


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    for item in items:
        if item.cls and NIGHTLY.match(f"{item.cls.__module__}.{item.cls.__name__}.{item.name}"):
            item.add_marker(pytest.mark.nightly)
    if not config.getoption("--all"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("nightly")])
        items[:] = [item for item in items if not item.get_closest_marker("nightly")]
    # test_capi.py reads the library's log queue, which the package drains once it has created a table.
    items.sort(key=lambda item: item.path.name != "test_capi.py")
