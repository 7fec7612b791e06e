"""Tests batches and scopes through the C ABI."""

from __future__ import annotations

import json
import sqlite3
import tempfile
import unittest
from collections.abc import Sequence
from contextlib import closing
from ctypes import byref, c_int32, c_size_t, c_uint64, c_void_p
from typing import Any

from capi import (
    CODES,
    FOREVER,
    LEAD,
    OK,
    PENDING,
    REPLAYED,
    SHARED,
    Outcome,
    Request,
    Slice,
    api,
    begin,
    complete,
    in_child,
    read,
    request,
)


class Batch:
    def __init__(self, table: c_void_p, *keys: bytes) -> None:
        self.pointer, self.indices = c_void_p(), (c_size_t * len(keys))()
        requests = (Request * len(keys))(*(request(key) for key in keys))
        assert api.batch_new(table, requests, len(keys), byref(self.pointer)) == OK

    def next(self, timeout_ms: int = FOREVER) -> tuple[int, list[int]]:
        count = c_size_t(7)
        return api.batch_next(self.pointer, timeout_ms, self.indices, byref(count)), self.indices[: count.value]

    def complete(self, indices: list[int], *results: bytes) -> int:
        return api.batch_complete(*self.arguments(indices, results))

    def arguments(self, indices: list[int], results: Sequence[bytes]) -> tuple[Any, ...]:
        count = len(indices)
        slices = (Slice * count)(*((data, len(data)) for data in results))
        statuses = (c_int32 * count)(*[201] * count)
        return self.pointer, (c_size_t * count)(*indices), statuses, slices, count

    def outcome(self, index: int) -> Outcome:
        lead, response = c_uint64(7), c_void_p(7)
        return Outcome(api.batch_outcome(self.pointer, index, byref(lead), byref(response)), lead.value, response.value)


class InMemory(unittest.TestCase):
    def url(self) -> bytes:
        return b"memory:"

    def table(self, url: bytes | None = None, scope: bytes = b"") -> c_void_p:
        options, table = api.options_new(), c_void_p()
        for name, value in (
            (b"completed_ttl_ms", 3_600_000),
            (b"max_response_len", 8),
            (b"max_key_len", 8),
            (b"at_most_once", 1),
        ):
            self.assertEqual(api.options_set(options, name, value), OK)
        self.assertEqual(api.options_set_scope(options, b"x" * 1025, 1025), CODES["E_TOO_LARGE"])
        self.assertEqual(api.options_set_scope(options, scope, len(scope)), OK)
        self.assertEqual(api.table_open(url or self.url(), options, byref(table)), OK)
        api.options_free(options)
        self.addCleanup(api.table_free, table)
        return table

    def batch(self, table: c_void_p, *keys: bytes) -> Batch:
        batch = Batch(table, *keys)
        self.addCleanup(api.batch_free, batch.pointer)
        return batch

    def test_a_batch_that_polls_gets_its_turn(self) -> None:
        table = self.table(b"memory:")
        lead = begin(table, b"busy").lead
        polling, waiting = self.batch(table, b"busy"), self.batch(table, b"busy")
        self.assertEqual([polling.next(0), polling.next(0), waiting.next(1), waiting.next(1)], [(PENDING, [])] * 4)
        self.assertEqual(api.cancel(table, lead), OK)
        self.assertEqual((waiting.next(0), polling.next(0)), ((PENDING, []), (LEAD, [0])))

    def test_each_request_gets_its_outcome(self) -> None:
        table = self.table()
        complete(table, begin(table, b"done").lead, b"old")
        busy = begin(table, b"busy").lead
        batch = self.batch(table, b"new", b"done", b"busy", b"new", b"large", b"left out", b"much too long")
        self.assertEqual(batch.outcome(0).code, PENDING)
        self.assertEqual(batch.next(), (LEAD, [0, 4, 5]))
        self.assertEqual(api.checkpoint(table, batch.outcome(0).lead, b"half", 4), OK)
        for wrong in [0, 0], [0, 1], [0, 3], [0, 99]:
            self.assertEqual(batch.complete(wrong, b"", b""), CODES["E_INVALID"])
        self.assertEqual(batch.complete([4, 0], b"much too long", b"made"), CODES["E_TOO_LARGE"])
        self.assertEqual((batch.next(1), batch.indices[0]), ((PENDING, []), 2))
        complete(table, busy, b"late")
        self.assertEqual(batch.next(), (OK, []))
        found = [(each.code, each.data) for each in map(batch.outcome, range(8))]
        self.assertEqual(found[:4], [(OK, b"made"), (REPLAYED, b"old"), (SHARED, b"late"), (SHARED, b"made")])
        errors = "E_TOO_LARGE", "E_CANCELLED", "E_TOO_LARGE", "E_INVALID"
        self.assertEqual(found[4:], [(CODES[name], None) for name in errors])
        self.assertEqual(begin(table, b"new").status, 201)
        self.assertEqual(begin(table, b"large").code, CODES["E_NOT_KEPT"])
        self.assertEqual(begin(table, b"left out").code, CODES["E_UNKNOWN"])

    def test_results_with_a_ttl_of_0_are_not_cached(self) -> None:
        table = self.table()
        batch = self.batch(table, b"one", b"other", b"large")
        self.assertEqual(batch.next(), (LEAD, [0, 1, 2]))
        code = api.batch_complete_for(*batch.arguments([0, 1, 2], [b"failed", b"failed", b"much too long"]), 0)
        self.assertEqual((code, batch.next()), (CODES["E_TOO_LARGE"], (OK, [])))
        self.assertEqual([begin(table, key).code for key in (b"one", b"other", b"large")], [LEAD] * 3)

    def test_abandoned_leads_give_their_followers_a_response_and_block_their_keys(self) -> None:
        table = self.table()
        batch = self.batch(table, b"one", b"other", b"large")
        self.assertEqual(batch.next(), (LEAD, [0, 1, 2]))
        follower = self.batch(table, b"other")
        self.assertEqual(follower.next(0), (PENDING, []))
        code = api.batch_abandon_with(*batch.arguments([0, 1, 2], [b"down", b"failed", b"much too long"]))
        self.assertEqual((code, batch.next(), follower.next()), (CODES["E_TOO_LARGE"], (OK, []), (OK, [])))
        shared = follower.outcome(0)
        self.assertEqual((shared.code, shared.data), (SHARED, b"failed"))
        self.assertEqual([begin(table, key).code for key in (b"one", b"other", b"large")], [CODES["E_UNKNOWN"]] * 3)

    def test_freeing_a_batch_blocks_only_the_keys_that_it_returned(self) -> None:
        table = self.table()
        named, unseen = Batch(table, b"named"), Batch(table, b"unseen")
        self.assertEqual(named.next(), (LEAD, [0]))
        self.assertEqual(
            in_child(lambda: (named.next()[0], api.batch_free(named.pointer))), f"({CODES['E_FORKED']}, None)"
        )
        api.batch_free(named.pointer)
        api.batch_free(unseen.pointer)
        self.assertEqual([begin(table, key).code for key in (b"named", b"unseen")], [CODES["E_UNKNOWN"], LEAD])

    def test_no_refresh_takes_the_stale_response_but_leads_a_vacant_key(self) -> None:
        options, table, no_refresh, hour = api.options_new(), c_void_p(), 16, 3_600_000
        self.assertEqual(api.options_set(options, b"completed_ttl_ms", hour), OK)
        self.assertEqual(api.table_open(self.url(), options, byref(table)), OK)
        api.options_free(options)
        self.addCleanup(api.table_free, table)

        def begin_with(flags: int) -> Outcome:
            refresh, lead, response = request(b"key", flags=flags), c_uint64(), c_void_p()
            refresh.renew_before_ms = hour  # The response is stale as soon as it is cached.
            code = api.begin_request(table, byref(refresh), byref(lead), byref(response))
            return Outcome(code, lead.value, response.value)

        complete(table, begin_with(no_refresh).lead, b"old")
        stale = begin_with(no_refresh)
        self.assertEqual((stale.code, stale.data), (REPLAYED, b"old"))
        self.assertEqual(begin_with(0).code, LEAD)

    def test_null_arguments_are_rejected(self) -> None:
        table, out, count = self.table(), c_void_p(), c_size_t()
        batch = self.batch(table, b"key")
        codes = [
            api.batch_new(table, None, 1, byref(out)),
            api.batch_next(None, 0, batch.indices, byref(count)),
            api.batch_next(batch.pointer, 0, None, byref(count)),
            api.batch_complete(batch.pointer, batch.indices, None, None, 1),
            api.batch_outcome(batch.pointer, 0, None, byref(out)),
        ]
        self.assertEqual(codes, [CODES["E_NULL"]] * 5)
        self.assertEqual(self.batch(table).next(), (OK, []))
        api.batch_free(None)


class OverAStore(InMemory):
    def url(self) -> bytes:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        return f"sqlite:{directory.name}/keys.db".encode()

    def test_leads_end_although_the_store_fails_to_abandon_them(self) -> None:
        url, options, table = self.url(), api.options_new(), c_void_p()
        self.assertEqual(api.options_set(options, b"store_timeout_ms", 2000), OK)
        self.assertEqual(api.table_open(url, options, byref(table)), OK)
        api.options_free(options)
        self.addCleanup(api.table_free, table)
        batch = self.batch(table, b"one", b"other")
        self.assertEqual(batch.next(), (LEAD, [0, 1]))
        leads = [batch.outcome(index).lead for index in (0, 1)]
        with closing(sqlite3.connect(url.decode().partition(":")[2])) as other:
            other.execute("BEGIN IMMEDIATE")
            self.assertEqual(api.batch_abandon_with(*batch.arguments([0, 1], [b"down"] * 2)), CODES["E_STORE"])
        self.assertEqual([complete(table, lead) for lead in leads], [CODES["E_STALE"]] * 2)

    def test_the_keys_of_a_scope_are_listed_and_dropped(self) -> None:
        url, count = self.url(), c_uint64()
        ada, bob = self.table(url, b"ada"), self.table(url, b"bob")
        for table in ada, bob:
            self.assertEqual(complete(table, begin(table, b"order 7").lead), OK)

        def listed(scope: bytes) -> Any:
            records = c_void_p()
            self.assertEqual(api.list_scope(bob, scope, len(scope), 9, byref(records)), OK)
            self.addCleanup(api.response_free, records)
            return [bytes.fromhex(record["key"]) for record in json.loads(read(records)[1])]

        self.assertEqual(listed(b"ada"), [b"order 7"])
        self.assertEqual((api.evict_scope(bob, b"ada", 3, byref(count)), count.value), (OK, 1))
        self.assertEqual([listed(b"ada"), listed(b"bob")], [[], [b"order 7"]])
