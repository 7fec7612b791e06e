"""Version 2 of the session format, as snapshots and as rows. Its header has four flags, and each case sets some."""

from __future__ import annotations

import json
import unittest
from collections.abc import Iterator

from fixtures import STORED

from onceflight import Conflict, Overloaded, Sessions

DIGEST = bytes(range(16))
REFUSES_WHEN_FULL, HAS_NEW_LIMITS, HAS_NO_REQUESTS, HAS_UNIQUE_INCARNATIONS = 1, 2, 4, 8


def write(release: str) -> None:
    unused = Sessions(max_sessions=2, refuse_when_full=True)
    used = Sessions(max_sessions=2, refuse_when_full=True)
    incarnations = {}
    for client in ("before upgrade", "after upgrade"):
        incarnations[client] = used.register(client, "nonce", now_ms=5)
        used.apply(client, incarnations[client], 1, lambda: b"a long response", now_ms=10, digest=DIGEST)
        used.upgrade()
    used.set_limits(max_response_len=4)

    fixture = {"incarnations": incarnations}
    flags = 0
    for name, table in [("unused", unused), ("used", used)]:
        snapshot = table.snapshot()
        assert snapshot[8] == 2, "the snapshot has version 1"
        flags |= snapshot[72]
        rows = {client.decode() if client else "": row.hex() for client, row in table.save()}
        fixture[name] = {"snapshot": snapshot.hex(), "rows": rows}
    assert flags == REFUSES_WHEN_FULL | HAS_NEW_LIMITS | HAS_NO_REQUESTS | HAS_UNIQUE_INCARNATIONS, flags
    (STORED / release / "sessions.json").write_text(json.dumps(fixture, indent=1) + "\n")


class Version2(unittest.TestCase):
    def setUp(self) -> None:
        self.fixture = json.loads((STORED / "5f91736/sessions.json").read_text())

    def tables(self, name: str) -> Iterator[Sessions]:
        yield Sessions.restore(bytes.fromhex(self.fixture[name]["snapshot"]))
        rows = {client: bytes.fromhex(row) for client, row in self.fixture[name]["rows"].items()}
        yield Sessions.load(rows.pop(""), rows.values())

    def test_nothing_is_lost(self) -> None:
        """Replicas of different releases must produce equal snapshots from equal states."""
        for name in ("unused", "used"):
            for table in self.tables(name):
                self.assertEqual(table.snapshot().hex(), self.fixture[name]["snapshot"])

    def test_responses_are_replayed_although_the_limit_has_shrunk(self) -> None:
        for table in self.tables("used"):
            for client, incarnation in self.fixture["incarnations"].items():
                replay = table.begin(client, incarnation, 1, now_ms=20, digest=DIGEST)
                self.assertEqual(replay.data, b"a long response")
                self.assertRaises(Conflict, table.begin, client, incarnation, 1, now_ms=20, digest=bytes(16))
                self.assertEqual(table.register(client, "nonce", now_ms=20), incarnation)

    def test_full_table_rejects_new_clients(self) -> None:
        for table in self.tables("used"):
            self.assertRaises(Overloaded, table.register, "third", "nonce", now_ms=20)
