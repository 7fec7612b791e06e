"""Provides the servers of this checkout, and the build of the previous release."""

import os
from pathlib import Path

import pytest
from servers import running_servers

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def pytest_addoption(parser):
    parser.addoption("--previous", type=Path, help="also test an upgrade from the release that is built there")


def pytest_collection_modifyitems(config, items):
    if config.getoption("--previous") is None:
        config.hook.pytest_deselected(items=[item for item in items if "previous_checkout" in item.fixturenames])
        items[:] = [item for item in items if "previous_checkout" not in item.fixturenames]


@pytest.fixture(scope="session")
def current_checkout():
    """Returns the folders of the source and of the build."""
    return ROOT, TARGET / "debug"


@pytest.fixture(scope="session")
def previous_checkout(pytestconfig):
    checkout = pytestconfig.getoption("--previous").resolve()
    return checkout, checkout / "target/debug"


@pytest.fixture(scope="session")
def current(current_checkout, tmp_path_factory):
    with running_servers(*current_checkout, tmp_path_factory.mktemp("stores")) as servers:
        yield servers
