"""Responses that a program stores by SQL: they are judged without a table, and replayed from what was stored."""

import unittest
from ctypes import byref, c_uint64, c_void_p, sizeof

from test_capi_http import KEEP, MAY_HAVE_HAPPENED, NOTHING_HAPPENED, TOO_LARGE, USUAL, Answer, rules

from capi import DEFAULT, E_INVALID, E_NULL, LEAD, OK, HttpAnswer, HttpRequest, HttpVerdict, a_table, api, read

ASKED = HttpRequest(sizeof(HttpRequest), b"POST")


def judge(http, status, head=b"", body=b"", keep=USUAL, size=None):
    """The result, the verdict, its ttl, and what to store."""
    said = HttpVerdict(sizeof(HttpVerdict))
    size = len(body) if size is None else size
    code = api.http_judge(http.pointer, byref(ASKED), keep, status, head, len(head), body, size, byref(said))
    record = read(said.record)
    api.response_free(said.record)
    return code, said.keep, said.ttl_ms, record


def replay(http, status, data):
    out = c_void_p()
    code = api.http_replay_stored(http.pointer, byref(ASKED), status, data, len(data), byref(out))
    assert code == OK, code
    return Answer(out.value)


class Stored(unittest.TestCase):
    def test_what_a_response_says(self):
        with rules() as http:
            for status, head, keep, expected in (
                (201, b"", USUAL, (KEEP, DEFAULT)),
                (201, b"onceflight-keep: 90s", USUAL, (KEEP, 90_000)),
                (422, b"", USUAL, (NOTHING_HAPPENED, DEFAULT)),
                (500, b"", USUAL, (MAY_HAVE_HAPPENED, DEFAULT)),
                (500, b"", KEEP, (KEEP, DEFAULT)),
            ):
                self.assertEqual(judge(http, status, head, keep=keep)[1:3], expected, (status, head, keep))

    def test_a_replay_is_the_response_as_it_was(self):
        with rules() as http:
            status, data = judge(http, 201, b"X-A: 1\r\nonceflight-keep: yes", b"the body")[3]
            told = replay(http, status, data)
            self.assertEqual((told.status, told.body), (201, b"the body"))
            self.assertEqual(told.headers, [("X-A", "1"), ("Idempotent-Replayed", "true")])

    def test_what_cant_be_kept_was_executed_anyway(self):
        with rules() as http:
            for head, size, code in ((b"", TOO_LARGE, OK), (b"no header", None, E_INVALID)):
                result, keep, _, (status, data) = judge(http, 201, head, b"", size=size)
                self.assertEqual((result, keep), (code, KEEP))
                told = replay(http, status, data)
                self.assertEqual((told.status, told.problem), (409, "response-not-kept"))

    def test_trailers_say_how_a_call_has_ended(self):
        with rules() as http:
            for trailers, keep in (b"grpc-status: 0", KEEP), (b"grpc-status: 13\r\n", MAY_HAVE_HAPPENED):
                answer = HttpAnswer(sizeof(HttpAnswer), 200, trailers=trailers, trailers_len=len(trailers))
                said = HttpVerdict(sizeof(HttpVerdict))
                self.assertEqual(api.http_judge_answer(http.pointer, None, byref(answer), byref(said)), OK)
                kept = replay(http, *read(said.record))
                api.response_free(said.record)
                self.assertEqual((said.keep, kept.headers[0][0]), (keep, "onceflight-trailer-grpc-status"))

    def test_an_answer_is_settled_for_its_request(self):
        with rules() as http, a_table(completed_ttl_ms=60_000) as t:
            lead, response = c_uint64(), c_void_p()
            self.assertEqual(api.begin(t, b"k", 1, 0, byref(lead), byref(response)), LEAD)
            self.assertEqual(
                api.http_settle_for(t, lead, http.pointer, byref(ASKED), USUAL, 201, b"", 0, b"paid", 4), OK
            )
            self.assertEqual(http.replay(t, b"k").body, b"paid")

    def test_each_kind_of_server_has_defaults(self):
        found = (c_uint64 * 5)(40)
        self.assertEqual(api.http_defaults_of(0, found), OK)
        self.assertEqual(list(found)[1:], [10_000, 86_400_000, 1000, 600_000])
        self.assertEqual((api.http_defaults_of(99, found), api.http_defaults_of(0, None)), (E_INVALID, E_NULL))

    def test_nothing_is_written_without_a_place(self):
        with rules() as http:
            self.assertEqual(api.http_judge(http.pointer, None, USUAL, 200, b"", 0, b"", 0, None), E_NULL)


if __name__ == "__main__":
    unittest.main()
