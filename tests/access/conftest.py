"""Provides the servers of this checkout and of the previous release, which share their stores."""

import os
from pathlib import Path

import pytest
from servers import running_servers

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def pytest_addoption(parser):
    parser.addoption("--previous", type=Path, help="also test beside the release that is built in this checkout")


def pytest_collection_modifyitems(config, items):
    if config.getoption("--previous") is None:
        config.hook.pytest_deselected(items=[item for item in items if "previous" in item.fixturenames])
        items[:] = [item for item in items if "previous" not in item.fixturenames]


@pytest.fixture(scope="session")
def stores(tmp_path_factory):
    return tmp_path_factory.mktemp("stores")


@pytest.fixture(scope="session")
def current(stores):
    with running_servers(ROOT, TARGET / "debug", stores) as servers:
        yield servers


@pytest.fixture(scope="session")
def previous(stores, pytestconfig):
    checkout = pytestconfig.getoption("--previous").resolve()
    with running_servers(checkout, checkout / "target/debug", stores) as servers:
        yield servers
