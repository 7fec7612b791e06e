"""What is answered again, and what isn't: items 30 to 38."""

import time

from case import BODY, PATIENCE, Answer, Case, needs, with_and_without_repeats
from differences import Difference

BYTES = bytes(range(256))

# Nothing happened; it may have happened; it happened. answers.json has the common statuses.
NOTHING = [307, 413, 425, 451, 501]
MAYBE = [408, 500, 599]
HAPPENED = [200, 206, 304]
LATER = [(b"retry-after", b"1")]


class Outcomes(Case):
    def test_30_status_headers_and_body_byte_by_byte(self):
        headers = [
            (b"content-type", b"application/octet-stream"),
            (b"set-cookie", b"a=1; Path=/"),
            (b"location", b"/payments/1"),
            (b"set-cookie", b"b=2; Path=/"),
            (b"x-empty", b""),
            (b"set-cookie", b"a=3" if self.has("repeated_cookie") else b"c=3"),
            (b"etag", b'"4f2c81"'),
        ]
        self.origin.answers(self.path, Answer(202, headers, BYTES))
        cookies = [("Cookie", "session=ada")]  # without them, a replay sets none
        first = self.post(headers=cookies)
        self.told(first, status=202, body=BYTES)
        for name in {name for name, _ in headers}:
            told = [value for field, value in first.application_fields if field == name]
            self.assertEqual(told, [value for field, value in headers if field == name])
        for _ in range(3):
            self.replays(self.post(headers=cookies), first)
        self.executed(1)

    def test_30_a_large_body(self):
        body = BYTES * 2048  # 512 KiB, which every store takes
        self.origin.answers(self.path, Answer(body=body))
        first = self.post()
        self.told(first, body=body)
        self.replays(self.post(), first)

    def test_30_a_session_is_only_for_the_client_that_it_was_begun_for(self):
        """By its cookies: a key can get into other hands, and a replay comes after a logout, too."""

        def post(cookies):
            return self.post(headers=[("Cookie", cookies)] if cookies else [])

        self.origin.answers(self.path, Answer(headers=[(b"set-cookie", b"session=1")]), Answer())
        self.assertEqual(post("cart=7; _ga=1").header("set-cookie"), "session=1")
        for cookies, session in [("cart=7", "session=1"), ("_ga=2; cart=7", "session=1"), ("cart=8", ""), ("", "")]:
            with self.subTest(cookies=cookies):
                again = post(cookies)
                if session:
                    self.told(again, replayed=True, body=b"execution 1")
                elif self.cookies_own_key:
                    self.told(again)
                else:
                    self.problem(again, 409, "carried-out")
                self.assertEqual(again.header("set-cookie"), session)
        self.executed(3 if self.cookies_own_key else 1)

    def test_31_an_empty_body(self):
        for status in [200, 204, 303]:
            path = f"{self.path}/{status}"
            self.origin.answers(path, Answer(status, [], b""))
            first = self.post(path)
            self.told(first, status=status, body=b"")
            self.replays(self.post(path), first)
            self.executed(1, path)

    def test_31_headers_that_arent_text(self):
        value = bytes(byte for byte in range(33, 256) if byte != 127)
        self.origin.answers(self.path, Answer(headers=[(b"x-bytes", value), (b"x-utf-8", "ä€".encode())]))
        first = self.post()
        self.assertIn((b"x-bytes", value), first.fields)
        self.assertIn((b"x-utf-8", "ä€".encode()), first.fields)
        self.replays(self.post(), first)

    def test_32_only_a_replay_is_marked(self):
        self.assertEqual(self.post().header("idempotent-replayed"), "")
        self.assertEqual(self.post().header("idempotent-replayed"), "true")
        self.assertEqual(self.send("GET").header("idempotent-replayed"), "")

    @needs("can_be_written")
    def test_33_what_is_of_the_connection_isnt_kept(self):
        path, mark = f"{self.path}/dated", b"Mon, 01 Jan 2001 01:01:01 GMT"
        self.origin.answers(path, Answer(headers=[(b"date", mark), (b"x-kept", b"kept by %s" % self.key.encode())]))
        self.told(self.post(path))
        self.assertIn(b"kept by %s" % self.key.encode(), self.store.contents())
        self.assertNotIn(mark, self.store.contents())
        self.assertNotEqual(self.post(path).header("date"), mark.decode())

    @needs("strip")
    def test_33_a_header_can_be_kept_out(self):
        headers = [(b"x-secret", b"4f2c81"), (b"x-other", b"1")]
        self.origin.answers(self.path, Answer(headers=headers))
        server = self.server(strip=["x-secret"])
        self.assertEqual(self.post(at=server).header("x-secret"), "4f2c81")
        again = self.post(at=server)
        self.assertTrue(again.replayed)
        self.assertEqual((again.header("x-secret"), again.header("x-other")), ("", "1"))

    def test_34_what_wasnt_executed_leaves_the_key_free(self):
        for status in self.some(NOTHING):
            with self.subTest(status=status):
                path = f"{self.path}/{status}"
                self.origin.answers(path, Answer(status), Answer(201))
                self.told(self.post(path), status=status)
                # Another payload is welcome too: nothing happened with the first.
                second = self.post(path, body=b"another payload")
                self.told(second, body=b"execution 2")
                self.replays(self.post(path, body=b"another payload"), second)
                self.attempts(path, 1, 1)

    def test_34_who_wants_the_request_again_has_not_executed_it(self):
        for status in [409, 413, 503]:
            with self.subTest(status=status):
                path = f"{self.path}/{status}"
                self.origin.answers(path, Answer(status, LATER), Answer(201))
                self.told(self.post(path), status=status)
                self.told(self.post(path, body=b"another payload"), body=b"execution 2")
                self.attempts(path, 1, 1)
        # Of a success, or a redirection, it says when there is more to see.
        for status in [202, 303]:
            path = f"{self.path}/{status}"
            self.origin.answers(path, Answer(status, LATER))
            first = self.post(path)
            self.replays(self.post(path), first)

    @with_and_without_repeats
    def test_35_an_application_decides_for_one_response(self):
        for status, keep, attempts in [
            (201, b"no", [1, 1]),
            (201, b"unknown", [1, 2]),
            (503, b"Yes", [1]),
            (404, b"24h", [1]),
            (201, b"no idea", [1]),
        ]:
            with self.subTest(status=status, keep=keep):
                path = f"{self.path}/{keep.decode().split()[-1]}"
                self.origin.answers(path, Answer(status, [(b"Onceflight-Keep", keep)]))
                if keep == b"unknown" and not self.repeats:
                    self.told(self.post(path))
                    self.is_blocked(path)
                    continue
                for number, _ in enumerate([1, 2], 1):
                    reply = self.post(path)
                    self.told(reply, status=status, replayed=number > len(attempts))
                    self.assertEqual(reply.header("onceflight-keep"), "")
                self.attempts(path, *attempts)

    def test_35_an_application_says_how_long_one_response_is_kept(self):
        """test_41 has a time that is shorter than the server's."""
        long = f"{self.path}/long"
        self.origin.answers(long, Answer(headers=[(b"onceflight-keep", b"1h")]))
        brief = self.server(ttl_ms=0)
        first = self.post(long, at=brief)
        self.told(self.post(at=brief))
        while self.post(at=brief).replayed:
            pass  # within a millisecond it was still there
        self.replays(self.post(long, at=brief), first)
        self.executed(1, long)

    def test_35_a_success_is_kept(self):
        for status in self.some(HAPPENED):
            with self.subTest(status=status):
                path = f"{self.path}/{status}"
                self.origin.answers(path, Answer(status))
                first = self.post(path)
                self.told(first, status=status)
                self.replays(self.post(path), first)
                self.executed(1, path)

    @needs("keep")
    def test_35_each_status_can_be_told_otherwise(self):
        self.repeats = True
        server = self.server(keep={"402": "nothing", "404": "response", "409": "maybe", "500": "response"})
        for status, executions in [(402, 2), (404, 1), (409, 2), (500, 1)]:
            with self.subTest(status=status):
                path = f"{self.path}/{status}"
                self.origin.answers(path, Answer(status))
                for again in [False, executions == 1]:
                    self.told(self.post(path, at=server), status=status, replayed=again)
                self.executed(executions, path)

    @with_and_without_repeats
    def test_36_a_failure_blocks_its_key_or_is_executed_again(self):
        for status in self.some(MAYBE):
            with self.subTest(status=status):
                path = f"{self.path}/{status}"
                self.origin.answers(path, Answer(status), Answer(status), Answer(201))
                self.told(self.post(path), status=status)
                self.problem(self.post(path, body=b"another payload"), 422, "key-reused")
                if not self.repeats:
                    self.is_blocked(path)
                    continue
                self.told(self.post(path), status=status)
                third = self.post(path)
                self.told(third, body=b"execution 3")
                self.replays(self.post(path), third)
                self.attempts(path, 1, 2, 3)

    @with_and_without_repeats
    def test_36_a_refusal_after_a_lost_attempt_frees_nothing(self):
        """Else a card is charged, its answer is lost, the retry is declined, and another card is charged, too."""
        self.origin.answers(self.path, Answer(hangs_up=True), Answer(402), Answer(201))
        self.told(self.post(body=b"card A"), status=502)
        if not self.repeats:
            self.problem(self.post(body=b"card B"), 422, "key-reused")
            return self.is_blocked(body=b"card A")
        self.told(self.post(body=b"card A"), status=402)
        self.problem(self.post(body=b"card B"), 422, "key-reused")
        third = self.post(body=b"card A")
        self.told(third, body=b"execution 3")
        self.replays(self.post(body=b"card A"), third)
        self.attempts(self.path, 1, 2, 3)

    @needs("repeats")
    def test_36_a_blocked_key_expires_with_the_ttl(self):
        """A server that lacks the option blocks a key until an operator decides."""
        server = self.server(ttl_ms=0)
        failures = [Answer(500), Answer(headers=[(b"x-then", b"panic")])] if self.has("panics") else [Answer(500)]
        for failure in failures:
            self.choose_key_and_path()
            self.origin.answers(self.path, failure, Answer(201))
            self.assertTrue(self.has_crashed(lambda: self.post(at=server)))
            deadline = time.monotonic() + PATIENCE
            while (reply := self.post(at=server)).status == 409 and time.monotonic() < deadline:
                pass  # The rejection is still stored within its last millisecond.
            self.told(reply, body=b"execution 2")

    @needs("hold")
    def test_36_or_held_by_policy(self):
        server = self.server(hold=True)
        for status in MAYBE[:2]:
            with self.subTest(status=status):
                path = f"{self.path}/{status}"
                self.origin.answers(path, Answer(status))
                self.told(self.post(path, at=server), status=status)
                self.problem(self.post(path, at=server), 409, "outcome-unknown")
                self.problem(self.post(path, at=server, body=b"999"), 422, "key-reused")
                self.executed(1, path)

    @needs("hold")
    def test_36_what_didnt_happen_isnt_held(self):
        server = self.server(hold=True)
        for status in [NOTHING[0], NOTHING[-1]]:
            path = f"{self.path}/{status}"
            self.origin.answers(path, Answer(status), Answer(201))
            self.told(self.post(path, at=server), status=status)
            self.told(self.post(path, at=server), body=b"execution 2")

    @with_and_without_repeats
    def test_36_a_failure_is_shared_with_those_who_wait(self):
        """Nothing tells when a request has begun to wait. So more and more refused ones follow it, until one had."""
        for status in [429, 500]:
            for attempt in range(60):
                path = f"{self.path}/{status}/{attempt}"
                self.origin.answers(path, Answer(status, [(b"x-why", b"tired")]), Answer(201))
                with self.origin.holding(path):
                    waiting = [self.later(self.post, path) for _ in range(4)]
                    self.origin.wait_for(path, 1)
                    for _ in range(1 + attempt):
                        self.problem(self.post(path, body=b"another payload"), 422, "key-reused")
                replies = [reply.result() for reply in waiting]
                # One execution failed, and one was right for those who came too late.
                self.assertLessEqual(len(self.origin.executions(path)), 2)
                failed = [reply for reply in replies if reply.status == status]
                self.assertEqual(sum(not reply.replayed for reply in failed), 1)
                self.assertTrue(all(reply.header("x-why") == "tired" for reply in failed))
                if self.differs(Difference.FAILURE_NOT_SHARED) or status == 500 and not self.repeats:
                    others = [reply.status for reply in replies if reply.status != status]
                    self.assertEqual(others, [201 if status == 429 else 409] * 3)
                    break
                if len(failed) > 1:
                    break
            else:
                self.fail(f"nobody was told {status} by another's execution")

    @needs("panics")
    @with_and_without_repeats
    def test_37_a_handler_that_panics_has_maybe_happened(self):
        self.origin.answers(self.path, Answer(headers=[(b"x-then", b"panic")]), Answer(201))
        self.assertTrue(self.has_crashed(self.post))
        if not self.repeats:
            return self.is_blocked()
        second = self.post()
        self.told(second, body=b"execution 2")
        self.replays(self.post(), second)
        self.attempts(self.path, 1, 2)

    @needs("panics")
    @with_and_without_repeats
    def test_37_those_who_wait_take_over_one_by_one(self):
        self.origin.answers(self.path, Answer(headers=[(b"x-then", b"panic")]), Answer(201))
        with self.origin.holding(self.path):
            waiting = [self.later(self.post) for _ in range(8)]
            self.origin.wait_for(self.path, 1)
        lost = [reply for reply in waiting if self.has_crashed(reply.result)]
        told = [reply.result() for reply in waiting if reply not in lost]
        self.assertEqual((len(lost), len(told)), (1, 7))
        if not self.repeats:
            self.assertEqual({reply.status for reply in told}, {409})
            return self.is_blocked()
        self.assertEqual({reply.body for reply in told}, {b"execution 2"})
        self.executed(2)

    @needs("panics", "hold")
    def test_37_or_is_held(self):
        server = self.server(hold=True)
        self.origin.answers(self.path, Answer(headers=[(b"x-then", b"panic")]))
        self.assertTrue(self.has_crashed(lambda: self.post(at=server)))
        self.problem(self.post(at=server), 409, "outcome-unknown")
        self.executed(1)

    @with_and_without_repeats
    def test_37_an_origin_that_hangs_up_has_maybe_happened(self):
        self.origin.answers(self.path, Answer(hangs_up=True), Answer(201))
        self.told(self.post(), status=502)
        if not self.repeats:
            return self.is_blocked()
        self.told(self.post(), body=b"execution 2")
        self.attempts(self.path, 1, 2)

    def test_41_what_has_expired_is_executed_anew(self):
        for number, body in enumerate([BODY, b"another payload"]):
            path = f"{self.path}/{number}"
            self.origin.answers(path, Answer(headers=[(b"onceflight-keep", b"1ms")]))
            self.told(self.post(path), body=b"execution 1")
            while (reply := self.post(path, body=body)).replayed or reply.status == 422:
                pass  # within a millisecond it was still there
            self.told(reply, body=b"execution 2")


class CreatedThenOk(Case):
    """The other preset: 201 at first, 200 when it is told again."""

    def at(self):
        return self.server(created_then_ok=True)

    @needs("created_then_ok")
    def test_a_success_is_created_and_then_ok(self):
        for status in [200, 201, 202]:
            path = f"{self.path}/{status}"
            self.origin.answers(path, Answer(status, [(b"set-cookie", b"a=1"), (b"set-cookie", b"b=2")]))
            cookies = [("Cookie", "session=ada")]
            first, again = (self.post(path, at=self.at(), headers=cookies) for _ in range(2))
            self.told(first, status=201, body=b"execution 1")
            self.told(again, status=200, replayed=True, body=b"execution 1")
            self.assertEqual(again.essence[1:], first.essence[1:])
            self.executed(1, path)

    @needs("created_then_ok")
    def test_anything_else_is_what_it_is(self):
        for status, is_kept in [(302, True), (410, False), (422, False)]:
            path = f"{self.path}/{status}"
            self.origin.answers(path, Answer(status))
            for again in [False, is_kept]:
                self.told(self.post(path, at=self.at()), status=status, replayed=again)

    @needs("created_then_ok")
    def test_pending_is_409_at_once(self):
        with self.origin.holding(self.path):
            first = self.later(self.post, at=self.at())
            self.origin.wait_for(self.path, 1)
            pending = self.post(at=self.at())
            self.problem(pending, 409, "in-progress")
            self.passes(pending)
        self.told(first.result(), status=201)

    @needs("created_then_ok")
    def test_only_a_post_or_patch_must_have_a_key(self):
        for method in ["POST", "PATCH"]:
            self.problem(self.send(method, at=self.at()), 400, "key-missing")
        for method in ["GET", "PUT", "DELETE"]:
            self.told(self.send(method, at=self.at()))
        self.executed(3)

    @needs("created_then_ok")
    def test_a_put_or_delete_keeps_its_status(self):
        for method, status in [("PUT", 200), ("PUT", 204), ("DELETE", 200), ("DELETE", 204)]:
            with self.subTest(method=method, status=status):
                path = f"{self.path}/{method}/{status}"
                self.origin.answers(path, Answer(status, [], b""))
                self.told(self.send(method, path, at=self.at()), status=status)
                first, again = (self.send(method, path, key=self.key, at=self.at()) for _ in range(2))
                self.told(first, status=status)
                self.replays(again, first)
                self.executed(2, path)
