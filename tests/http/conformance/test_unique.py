"""A UUID identifies its operation for all callers. The caller decides only who may read the response."""

from __future__ import annotations

import uuid

from case import BODY, Answer, Case
from differences import Difference

from client import Reply


class Unique(Case):
    def setUp(self) -> None:
        super().setUp()
        self.key = str(uuid.uuid4())
        self.ada = (self.principal, "Bearer ada-1")
        self.renewed = (self.principal, "Bearer ada-2")

    def order(self, *headers: tuple[str, str], body: bytes = BODY) -> Reply:
        reply: Reply = self.post(headers=headers, body=body)
        return reply

    def test_an_order_is_executed_once_whatever_has_changed(self) -> None:
        first = self.order(self.ada)
        for headers in [self.renewed], [], [("Cookie", "sid=ada")]:
            for body in BODY, b"another":
                self.problem(self.order(*headers, body=body), 409, "carried-out")
        self.replays(self.order(self.ada, ("Cookie", "balancer=2")), first)
        self.problem(self.order(self.ada, body=b"another"), 422, "key-reused")
        self.executed(1)

    def test_hex_uuid_and_ulid_are_executed_once_after_a_renewal(self) -> None:
        for key in uuid.uuid4().hex, "01KEJ3V9QZ7M2X4TGH8RWD5NPA":
            first = self.post(key=key, headers=[self.ada])
            self.problem(self.post(key=key, headers=[self.renewed]), 409, "carried-out")
            self.replays(self.post(key=key, headers=[self.ada]), first)
        self.executed(2)

    def test_uuid_is_case_insensitive(self) -> None:
        self.order(self.ada)
        self.assertIn(self.post(key=self.key.upper(), headers=[self.ada]).status, (201, 409))
        self.executed(1)

    def test_uppercase_uuid_is_replayed(self) -> None:
        first = self.order(self.ada)
        self.replays(self.post(key=self.key.upper(), headers=[self.ada]), first)

    def test_response_is_replayed_only_to_the_same_cookies(self) -> None:
        first = self.order(("Cookie", "sid=ada; _ga=1"))
        self.replays(self.order(("Cookie", "_ga=2; sid=ada")), first)
        for headers in [("Cookie", "sid=next")], []:
            self.problem(self.order(*headers), 409, "carried-out")
        self.executed(1)

    def test_a_guest_without_cookies_needs_the_whole_request_and_gets_no_session(self) -> None:
        """Such a guest is indistinguishable from another who sends the same bytes."""
        self.origin.answers(self.path, Answer(headers=[(b"set-cookie", b"sid=ada")], body=b"for Ada"))
        self.assertIn("sid=ada", self.order().header("set-cookie"))
        refused = self.order(body=b"a guess")
        self.problem(refused, 422, "key-reused")
        self.assertNotIn(b"Ada", refused.body)
        again = self.order()
        self.told(again, replayed=True, body=b"for Ada")
        self.assertNotIn("sid=ada", again.header("set-cookie"))
        self.executed(1)

    def test_only_one_concurrent_caller_gets_the_response(self) -> None:
        replies = self.at_once(8, lambda number: self.order((self.principal, f"Bearer {number}")))
        self.assertEqual(sorted(reply.status for reply in replies), [201, *[409] * 7])
        self.executed(1)

    def test_a_hash_of_an_order_belongs_to_its_caller(self) -> None:
        self.key = str(uuid.uuid5(uuid.NAMESPACE_URL, self.path))
        self.told(self.order(self.ada), body=b"execution 1")
        if self.differs(Difference.UNIQUE_KEYS):
            self.problem(self.order(self.renewed), 409, "carried-out")
        else:
            self.told(self.order(self.renewed), body=b"execution 2")
