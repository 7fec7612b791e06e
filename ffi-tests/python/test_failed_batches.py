"""A batch whose function raises takes a few round trips, and each key ends as after a failed ``run``."""

import asyncio
import uuid
from contextlib import closing
from functools import partial
from urllib.parse import urlsplit

import pytest
from counting_relay import CountingRelay

from stores import PATIENCE, SERVERS, Thread
from support import onceflight, until_waiting

KEYS = [f"product {number}" for number in range(200)]
# A batch takes up to ten round trips. New connections and background calls add some.
MAX_ROUND_TRIPS = len(KEYS) // 4
FINGERPRINTS = {"fingerprints": ["the same"] * len(KEYS)}
# Each case has the options of its table and of its calls.
OPTIONS = {
    "default": ({}, {}),
    "fingerprints": ({}, FINGERPRINTS),
    "stale_for": ({"completed_ttl": 60, "stale_for": 60}, {}),
    "at_most_once": ({"at_most_once": True}, {}),
}


def fail(_keys):
    raise ConnectionError("the database is down")


async def fail_async(keys):
    fail(keys)


CALLS = {
    "thread": lambda table, options: table.run_many(KEYS, fail, **options),
    "task": lambda table, options: asyncio.run(table.aio.run_many(KEYS, fail_async, **options)),
}


@pytest.fixture
def url(tmp_path):
    return f"sqlite:{tmp_path}/keys.db"


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("case", OPTIONS)
@pytest.mark.parametrize("server", [name for name in ("Postgres", "Mysql", "Redis") if name in SERVERS])
def test_failed_batch_and_its_retry_take_few_round_trips(server, case, call):
    table_options, options = OPTIONS[case]
    port = urlsplit(SERVERS[server]).port
    with closing(CountingRelay(port)) as relay:
        url = SERVERS[server].replace(f":{port}", f":{relay.port}")
        open_table = partial(onceflight.Table, url, scope=uuid.uuid4().hex, store_timeout=PATIENCE, **table_options)
        # A table that leads a key again at once also looks for remote followers in the background.
        for _ in range(1 if case == "at_most_once" else 2):
            with open_table() as table:
                table.run("opens a connection", lambda: None)
                before = relay.round_trips
                with pytest.raises(ConnectionError):
                    CALLS[call](table, options)
                assert relay.round_trips - before < MAX_ROUND_TRIPS
        with open_table() as table:
            results = table.run_many(KEYS, list, return_exceptions=True, **options)
    if case == "at_most_once":
        assert {type(result) for result in results} == {onceflight.Unknown}
    else:
        assert results == KEYS


@pytest.mark.parametrize("server", [name for name in ("Memcached",) if name in SERVERS])
def test_store_without_batches_gets_no_more_requests_than_for_single_calls(server):
    first = SERVERS[server].partition(",")[0]
    port = urlsplit(first).port
    with closing(CountingRelay(port)) as relay:
        url = first.replace(f":{port}", f":{relay.port}")
        with onceflight.Table(url, scope=uuid.uuid4().hex, store_timeout=PATIENCE) as table:
            for key in KEYS:
                with pytest.raises(ConnectionError):
                    table.run(f"single {key}", lambda: fail(None))
            single = relay.round_trips
            with pytest.raises(ConnectionError):
                table.run_many(KEYS, fail)
            assert relay.round_trips - single < single + len(KEYS)


@pytest.mark.parametrize("options", [{}, FINGERPRINTS], ids=["completed", "abandoned"])
def test_next_attempt_reads_the_latest_message(url, options):
    def fail_again(_keys):
        raise ConnectionError("it is still down")

    fingerprint = {"fingerprint": "the same"} if options else {}
    with onceflight.Table(url) as table:
        for function in fail, fail_again:
            with pytest.raises(ConnectionError):
                table.run_many(KEYS, function, **options)
        for key in KEYS[0], KEYS[-1]:
            lead = table.begin(key, **fingerprint)
            assert "it is still down" in lead.last_failure()
            assert lead.details().attempt == (3 if options else 1)
            lead.cancel()


@pytest.mark.parametrize("at_most_once", [False, True], ids=["completed", "abandoned"])
def test_local_follower_gets_the_exception(url, at_most_once):
    followers = []

    def fail_with_a_follower(keys):
        followers.append(Thread(table.run, keys[1], lambda: "repeated"))
        until_waiting(table, 1)
        fail(keys)

    with onceflight.Table(url, at_most_once=at_most_once) as table:
        with pytest.raises(ConnectionError):
            table.run_many(KEYS[:3], fail_with_a_follower)
        with pytest.raises(ConnectionError, match="the database is down"):
            followers[0].result()
        messages = ["the database is down" in record.last_failure for record in table.undecided()]
        assert messages == [True] * 3 * at_most_once
