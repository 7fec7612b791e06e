"""Tests the C functions that classify and replay responses for programs that store them through their own SQL."""

import unittest
from ctypes import byref, c_uint64, c_void_p, sizeof

from test_capi_http import KEEP, MAY_HAVE_HAPPENED, NOTHING_HAPPENED, TOO_LARGE, USUAL, ParsedResponse, rules

from capi import DEFAULT, E_INVALID, E_NULL, LEAD, OK, HttpAnswer, HttpRequest, HttpVerdict, a_table, api, read

REQUEST = HttpRequest(sizeof(HttpRequest), b"POST")


def classify(http, status, head=b"", body=b"", keep=USUAL, size=None):
    """Classifies a response. Returns the result code, the decision, the TTL and the record to store."""
    verdict = HttpVerdict(sizeof(HttpVerdict))
    size = len(body) if size is None else size
    code = api.http_judge(http.pointer, byref(REQUEST), keep, status, head, len(head), body, size, byref(verdict))
    record = read(verdict.record)
    api.response_free(verdict.record)
    return code, verdict.keep, verdict.ttl_ms, record


def replay(http, status, data):
    out = c_void_p()
    code = api.http_replay_stored(http.pointer, byref(REQUEST), status, data, len(data), byref(out))
    assert code == OK, code
    return ParsedResponse(out.value)


class Stored(unittest.TestCase):
    def test_status_and_keep_header_decide_the_verdict(self):
        with rules() as http:
            for status, head, keep, expected in (
                (201, b"", USUAL, (KEEP, DEFAULT)),
                (201, b"onceflight-keep: 90s", USUAL, (KEEP, 90_000)),
                (422, b"", USUAL, (NOTHING_HAPPENED, DEFAULT)),
                (500, b"", USUAL, (MAY_HAVE_HAPPENED, DEFAULT)),
                (500, b"", KEEP, (KEEP, DEFAULT)),
            ):
                self.assertEqual(classify(http, status, head, keep=keep)[1:3], expected, (status, head, keep))

    def test_replay_preserves_the_response(self):
        with rules() as http:
            status, data = classify(http, 201, b"X-A: 1\r\nonceflight-keep: yes", b"the body")[3]
            replayed = replay(http, status, data)
            self.assertEqual((replayed.status, replayed.body), (201, b"the body"))
            self.assertEqual(replayed.headers, [("X-A", "1"), ("Idempotent-Replayed", "true")])

    def test_unstorable_response_still_counts_as_executed(self):
        with rules() as http:
            for head, size, code in ((b"", TOO_LARGE, OK), (b"no header", None, E_INVALID)):
                result, keep, _, (status, data) = classify(http, 201, head, b"", size=size)
                self.assertEqual((result, keep), (code, KEEP))
                replayed = replay(http, status, data)
                self.assertEqual((replayed.status, replayed.problem), (409, "response-not-kept"))

    def test_grpc_trailers_decide_the_verdict(self):
        with rules() as http:
            for trailers, keep in (b"grpc-status: 0", KEEP), (b"grpc-status: 13\r\n", MAY_HAVE_HAPPENED):
                native = HttpAnswer(sizeof(HttpAnswer), 200, trailers=trailers, trailers_len=len(trailers))
                verdict = HttpVerdict(sizeof(HttpVerdict))
                self.assertEqual(api.http_judge_answer(http.pointer, byref(REQUEST), byref(native), byref(verdict)), OK)
                replayed = replay(http, *read(verdict.record))
                api.response_free(verdict.record)
                self.assertEqual((verdict.keep, replayed.headers[0][0]), (keep, "onceflight-trailer-grpc-status"))

    def test_settle_for_stores_the_response(self):
        with rules() as http, a_table(completed_ttl_ms=60_000) as t:
            lead, response = c_uint64(), c_void_p()
            self.assertEqual(api.begin(t, b"k", 1, 0, byref(lead), byref(response)), LEAD)
            self.assertEqual(
                api.http_settle_for(t, lead, http.pointer, byref(REQUEST), USUAL, 201, b"", 0, b"paid", 4), OK
            )
            self.assertEqual(http.replay(t, b"k").body, b"paid")

    def test_each_kind_of_server_has_defaults(self):
        defaults = (c_uint64 * 5)(40)
        self.assertEqual(api.http_defaults_of(0, defaults), OK)
        self.assertEqual(list(defaults)[1:], [10_000, 86_400_000, 1000, 600_000])
        self.assertEqual((api.http_defaults_of(99, defaults), api.http_defaults_of(0, None)), (E_INVALID, E_NULL))

    def test_null_verdict_pointer_is_rejected(self):
        with rules() as http:
            self.assertEqual(api.http_judge(http.pointer, None, USUAL, 200, b"", 0, b"", 0, None), E_NULL)


if __name__ == "__main__":
    unittest.main()
