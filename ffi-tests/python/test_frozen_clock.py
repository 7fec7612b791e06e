"""Tests that deadlines arrive while an application's test has frozen the clock with freezegun."""

import asyncio
import sys
import threading
from unittest import mock

import flask
import httpx
import pytest
from client_cases import Httpx, Requests, Server
from freezegun import freeze_time

from onceflight import NothingHappened, Table, Timeout, dedupe, wsgi
from onceflight._once.scheduler import scheduler
from onceflight.client import Coalesce
from onceflight.flask import Idempotency, once
from onceflight.httpx import AsyncClient, Client

from support import PATIENCE, Thread, python

KEY = {"Idempotency-Key": "order-7"}
URL = "https://bank.example/payments"
MAX_ATTEMPTS = 20
MAX_EVENTS = 100_000


@pytest.fixture(autouse=True)
def frozen_clock():
    # freezegun otherwise gives the real time to the first few frames of each thread.
    with mock.patch("freezegun.api.call_stack_inspection_limit", 0), freeze_time("2024-01-01", real_asyncio=True):
        yield


def unavailable_bank(attempts):
    def respond(request):
        attempts.append(request)
        assert len(attempts) <= MAX_ATTEMPTS, "the retries don't end"
        return httpx.Response(503)

    return httpx.MockTransport(respond)


def test_a_patched_sleep_counts_as_time_spent():
    attempts = []
    with mock.patch("time.sleep") as sleep:
        assert Client(transport=unavailable_bank(attempts)).post(URL, headers=KEY).status_code == 503
    assert len(attempts) > 1
    assert sum(call.args[0] for call in sleep.call_args_list) < Coalesce().retry_for


def test_one_nothing_happened_releases_its_key_each_time():
    payments = Table(at_most_once=True, completed_ttl=60)
    decline = mock.Mock(side_effect=NothingHappened("declined"))
    for _ in range(2):
        with pytest.raises(NothingHappened):
            payments.run("order 7", decline)
    assert payments.run("order 7", lambda: "paid") == "paid"


def test_the_retries_of_a_task_end():
    client = AsyncClient(transport=unavailable_bank([]))
    with mock.patch("asyncio.sleep"):
        assert asyncio.run(client.post(URL, headers=KEY)).status_code == 503


@pytest.mark.parametrize("kind", [Httpx, Requests])
def test_a_post_times_out(kind, request):
    server = Server()
    client = kind(Coalesce(merge_writes=True))
    for finalizer in server.server_close, server.shutdown, client.close, server.respond:
        request.addfinalizer(finalizer)
    # The timeout must exceed the interval at which a read checks its deadline.
    post = Thread(lambda: client.send("POST", server.url, timeout=0.3))
    with pytest.raises(kind.timeout_errors):
        post.result()


def test_the_follower_of_a_generator_times_out():
    has_started = threading.Event()
    may_yield = threading.Event()

    @dedupe(Table(), timeout=0.05)
    def words():
        has_started.set()
        may_yield.wait()
        yield "tea"

    leader = Thread(lambda: list(words()))
    try:
        assert has_started.wait(PATIENCE)
        with pytest.raises(Timeout):
            Thread(lambda: list(words())).result()
    finally:
        may_yield.set()
    assert leader.result() == ["tea"]


def test_a_duplicate_of_a_view_stops_waiting(tmp_path):
    app = flask.Flask(__name__)
    Idempotency(app, f"sqlite:///{tmp_path}/once.db", wait=0.05)

    def post():
        return app.test_client().post("/", headers=KEY)

    @app.post("/")
    @once
    def pay():
        return f"the duplicate got {Thread(post).result().status_code}"

    assert post().text == "the duplicate got 409"


def test_a_written_stream_ends_after_its_client_has_left():
    def app(environ, start_response):
        write = start_response("200 OK", [("Content-Type", "text/event-stream")])
        for _ in range(MAX_EVENTS):
            write(b":\n")
        return []

    served = wsgi.Idempotency(app, "memory:", finish_within=0.001)
    write_to_closed_socket = mock.Mock(side_effect=BrokenPipeError)
    with pytest.raises(OSError, match="the client has left"):
        served({"REQUEST_METHOD": "POST", "HTTP_IDEMPOTENCY_KEY": "order-7"}, lambda *head: write_to_closed_socket)


def test_a_background_task_becomes_due():
    has_run = threading.Event()
    scheduler.add(has_run.set, 0.01)
    assert has_run.wait(PATIENCE)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no clock_gettime")
def test_the_package_may_be_imported_under_a_frozen_clock():
    program = "import time; time.monotonic = lambda: -1; from onceflight._common import clock; print(clock.monotonic())"
    output, errors = python("-c", program).communicate()
    assert float(output) > 0, errors
