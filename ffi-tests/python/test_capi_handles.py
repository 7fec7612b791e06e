"""The C ABI's handles, which stand for the objects of a garbage-collected language."""

from ctypes import byref, c_uint64, c_void_p, sizeof

import pytest

from capi import *

LONG_MS = 3_600_000


@pytest.fixture
def cache():
    with a_table(completed_ttl_ms=LONG_MS, max_completed_bytes=10_000) as made:
        yield made


def put(table, key, handle, weight=0, ttl_ms=DEFAULT):
    assert api.complete_handle(table, begin(table, key).lead, handle, weight, ttl_ms) == OK


def fresh(table, key):
    return api.fresh_handle(table, key, len(key))


def released(table):
    handles = [0]
    while handle := api.next_released(table, handles[-1]):
        handles.append(handle)
    return handles[1:]


def test_handle_is_released_with_its_last_response(cache):
    put(cache, b"k", 7)
    response = c_void_p()
    assert api.begin(cache, b"k", 1, 0, byref(c_uint64()), byref(response)) == REPLAYED
    assert (fresh(cache, b"k"), stats(cache)["replayed"]) == (7, 2)
    api.forget(cache, b"k", 1)
    assert (fresh(cache, b"k"), api.response_handle(response), released(cache)) == (0, 7, [])
    api.response_free(response)
    assert released(cache) == [7]


def test_handle_stays_queued_until_it_is_acknowledged(cache):
    put(cache, b"a", 1, ttl_ms=0)
    put(cache, b"b", 2, ttl_ms=0)
    assert [api.next_released(cache, done) for done in (0, 0, 1, 1, 2)] == [1, 1, 2, 2, 0]


def test_bytes_are_no_handle(cache):
    complete(cache, begin(cache, b"k").lead, (7).to_bytes(8, "little"), status=-(2**31))
    assert (fresh(cache, b"k"), api.response_handle(None), stats(cache)["replayed"]) == (0, 0, 0)


def test_rejected_handle_is_released(cache):
    ended = begin(cache, b"k").lead
    assert api.complete_handle(cache, ended, 0, 0, DEFAULT) == CODES["E_INVALID"]
    api.cancel(cache, ended)
    assert api.complete_handle(cache, ended, 1, 0, DEFAULT) == CODES["E_STALE"]
    assert api.fail_with_handle(cache, ended, 2) == CODES["E_STALE"]
    assert api.abandon_with_handle(cache, ended, 3) == CODES["E_STALE"]
    assert api.replace_handle(cache, byref(request(b"k")), 4, 10_001) == CODES["E_TOO_LARGE"]
    assert api.replace_handle(cache, None, 5, 0) == CODES["E_NULL"]
    assert released(cache) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("settle", ["fail_with_handle", "abandon_with_handle"])
def test_follower_gets_the_handle_of_a_failure(cache, settle):
    lead = begin(cache, b"k").lead
    with a_queue() as queue:
        assert begin_async(cache, queue, 1, b"k").code == PENDING
        assert (getattr(api, settle)(cache, lead, 7), released(cache)) == (OK, [])
        event = Event(sizeof(Event))
        assert api.queue_next(queue, PATIENCE * 1000, byref(event)) == OK
    assert (event.outcome, api.response_handle(event.response), api.is_cached(cache, b"k", 1)) == (SHARED, 7, 0)
    api.response_free(event.response)
    assert released(cache) == [7]


def test_handle_of_a_failure_is_cached_with_its_status(cache):
    assert api.complete_failure_handle(cache, begin(cache, b"k").lead, 7, 0, PATIENCE * 1000) == OK
    assert (fresh(cache, b"k"), released(cache)) == (7, [])
    assert begin(cache, b"k").status == int.from_bytes(b"fail", "big")


def test_binding_can_make_room(cache):
    assert api.replace_handle(cache, byref(request(b"k")), 7, 4000) == OK
    assert 5000 < api.available_bytes(cache) < 6000
    assert [api.evict_one(cache), api.evict_one(cache), released(cache)] == [1, 0, [7]]
    assert stats(cache)["evictions"] == 1


def test_at_most_once_forbids_an_eviction():
    with a_table(completed_ttl_ms=LONG_MS, at_most_once=1) as payments:
        put(payments, b"k", 7)
        assert (api.evict_one(payments), fresh(payments, b"k")) == (0, 7)


def test_sweep_releases_expired_handles_and_says_when_to_return(cache):
    assert api.sweep(cache) == FOREVER
    put(cache, b"brief", 1, ttl_ms=1)
    put(cache, b"long", 2)
    until(lambda: not api.is_cached(cache, b"brief", 5))
    assert api.sweep(cache) <= LONG_MS
    assert released(cache) == [1]


def test_forget_prefix_leaves_other_keys(cache):
    for handle, key in enumerate((b"a/1", b"b/1", b"a/2"), 1):
        put(cache, key, handle)
    assert api.forget_prefix(cache, b"a/", 2) == OK
    assert (sorted(released(cache)), fresh(cache, b"b/1")) == ([1, 3], 2)
