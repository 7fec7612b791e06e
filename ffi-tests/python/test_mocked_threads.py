"""An application's tests may replace ``threading.Thread`` with a mock, which affects the whole process."""

from threading import Event
from unittest import mock

import pytest

from onceflight import Table, dedupe
from onceflight._client.detached import start_thread
from onceflight._once.scheduler import Scheduler

from support import PATIENCE


@pytest.fixture(autouse=True)
def mocked_thread():
    with mock.patch("threading.Thread", side_effect=AssertionError("the package has used the application's mock")):
        yield


def double(number):
    return 2 * number


def test_background_generator_runs():
    @dedupe(Table(), background=True)
    def rows():
        yield 1

    assert list(rows()) == [1]


def test_module_of_a_stored_function_is_checked(tmp_path):
    with Table(f"sqlite:{tmp_path}/table.db", completed_ttl=3600) as table:
        assert dedupe(table)(double)(1) == 2


def test_scheduler_of_heartbeats_runs():
    has_run = Event()
    Scheduler().add(has_run.set, 0)
    assert has_run.wait(PATIENCE)


def test_detached_request_runs():
    has_run = Event()
    start_thread("request", has_run.set)
    assert has_run.wait(PATIENCE)
