"""The rules for `Idempotency-Key` through the C ABI, as a server in any language would ask for them.

What a client sees is the HTTP suite's to test; here is what an adapter gets.
"""

import contextlib
import json
import tempfile
import unittest
from ctypes import byref, c_uint64, c_void_p, sizeof

from capi import *  # noqa: F403
from capi import E_INVALID, E_MISMATCH, E_NULL, E_STORE, E_TIMEOUT, HttpName, HttpOptions, HttpRequest

MACROS = header_macros()
REFUSED = MACROS["REFUSED"]
USUAL, OFF, OPTIONAL, REQUIRED, KEEP, NOTHING_HAPPENED, MAY_HAVE_HAPPENED = (
    MACROS[f"HTTP_{name}"]
    for name in ("USUAL", "OFF", "OPTIONAL", "REQUIRED", "KEEP", "NOTHING_HAPPENED", "MAY_HAVE_HAPPENED")
)
TOO_LARGE = SIZE_MAX


class Answer:
    """A response as HTTP/1.1 sends it."""

    def __init__(self, response):
        self.status, text = read(response)
        api.response_free(response)
        head, _, self.body = text.partition(b"\r\n\r\n")
        self.headers = [tuple(line.split(": ", 1)) for line in head.decode().split("\r\n") if line]

    @property
    def problem(self):
        told = json.loads(self.body)
        assert (told["status"], dict(self.headers)["Content-Type"]) == (self.status, "application/problem+json")
        return told["type"].rpartition(":")[2]


class Rules:
    def __init__(self, pointer):
        self.pointer = pointer

    def answer(self, name, *arguments):
        """What a call says, and its answer, if it has one."""
        out = c_void_p(7)
        code = getattr(api, f"http_{name}")(self.pointer, *arguments, byref(out))
        return code, Answer(out.value) if out.value else None

    def check(self, method=b"POST", key=b'"k"', length=b"3", requirement=USUAL):
        return self.answer("check", requirement, method, key, len(key or b""), length)

    def identify(self, key=b'"k"', principal=b"ada", path=b"/pay", payload=b"tea", **more):
        texts = {"key": key, "principal": principal, "path": path, "payload": payload, **more}
        request = HttpRequest(sizeof(HttpRequest), b"POST", body_len=len(payload))
        for name, text in texts.items():
            setattr(request, name, text)
            setattr(request, f"{name}_len", len(text))
        name = HttpName(sizeof(HttpName))
        code, answer = self.answer("identify", byref(request), byref(name))
        name.text = bytes(name.key)[: name.key_len]
        return name if code == OK else answer

    def settle(self, t, lead, status=201, head=b"", body=b"", keep=USUAL, size=None):
        size = len(body) if size is None else size
        return api.http_settle(t, lead, self.pointer, keep, status, head, len(head), body, size)

    def replay(self, t, key, method=b"POST"):
        """What the next caller is answered; None if it leads."""
        lead, response = c_uint64(), c_void_p()
        code = api.begin(t, key, len(key), 0, byref(lead), byref(response))
        if code == LEAD:
            api.cancel(t, lead)
            return None
        self_answer = self.answer("replay", method, response)
        api.response_free(response)
        return self_answer[1]


@contextlib.contextmanager
def rules(**options):
    out = c_void_p()
    defaults = {"max_request": DEFAULT, "retry_after_ms": DEFAULT}
    assert api.http_new(byref(HttpOptions(sizeof(HttpOptions), **{**defaults, **options})), byref(out)) == OK
    try:
        yield Rules(out)
    finally:
        api.http_free(out)


class Requests(unittest.TestCase):
    def test_what_needs_a_key(self):
        for method, requirement in [
            (b"POST", REQUIRED),
            (b"PATCH", REQUIRED),
            (b"PUT", OPTIONAL),
            (b"GET", OFF),
            (b"\x01", OFF),
        ]:
            self.assertEqual(api.http_requirement(method), requirement)
        with rules() as http:
            for requirement, with_key, without in [
                (OFF, BYPASS, BYPASS),
                (OPTIONAL, OK, BYPASS),
                (REQUIRED, OK, REFUSED),
            ]:
                self.assertEqual(http.check(b"GET", requirement=requirement)[0], with_key)
                self.assertEqual(http.check(b"GET", None, requirement=requirement)[0], without)
            self.assertEqual(http.check(key=None)[1].problem, "key-missing")
            self.assertEqual(http.check(b"GET", None), (BYPASS, None))

    def test_what_is_refused_before_its_body_is_read(self):
        with rules(max_request=10) as http:
            for asked, problem in [
                ({"key": b""}, "key-invalid"),
                ({"key": b'"a", "b"'}, "key-invalid"),
                ({"length": b"11"}, "request-too-large"),
                ({"length": b"9" * 99}, "request-too-large"),
                ({"length": b"ten"}, "request-incomplete"),
            ]:
                self.assertEqual(http.check(**asked)[1].problem, problem)
            for length in (None, b"", b"10"):
                self.assertEqual(http.check(length=length), (OK, None))
            self.assertEqual(http.identify(payload=b"x" * 11).problem, "request-too-large")
        with rules(strict_keys=1) as http:
            self.assertEqual(http.check(key=b"bare")[1].problem, "key-invalid")

    def test_what_the_released_middlewares_have_stored_keeps_its_name(self):
        with rules() as http:
            known = http.identify(key=b"k", principal=b"Bearer ada", path=b"/orders", query=b"a=1")
            self.assertEqual(known.text, b"f4c062cebd957d46837a48c7aacdfbf1k")
            self.assertEqual(bytes(known.fingerprint).hex(), "f17f25837543e4207d50755da3d45044")
            self.assertEqual((known.has_earlier, known.is_from_another), (0, 0))

    def test_an_upload_has_an_earlier_fingerprint(self):
        with rules() as http:

            def upload(boundary, **more):
                body = b"--%s\r\n\r\ntea\r\n--%s--" % (boundary, boundary)
                return http.identify(payload=body, **more)

            kind = b"multipart/form-data; boundary="
            one, other = (upload(boundary, content_type=kind + boundary) for boundary in (b"1", b"2"))
            self.assertEqual((bytes(one.fingerprint), one.has_earlier), (bytes(other.fingerprint), 1))
            self.assertEqual(bytes(one.earlier_fingerprint), bytes(upload(b"1").fingerprint))

    def test_one_request_of_two_callers(self):
        with rules() as http:
            callers = [b"ada", b"ada", b"bob"]
            self.assertEqual([http.identify(principal=caller).is_from_another for caller in callers], [0, 0, 1])


class Responses(unittest.TestCase):
    def test_they_come_back_as_they_were(self):
        with rules(strip=b"Via X-SECRET") as http, a_table(completed_ttl_ms=FOREVER) as t:
            head = b"X-A: 1\r\nDate: then\r\nX-Secret: 1\r\nX-A:2\r\nOnceflight-Keep: 1h"
            self.assertEqual(http.settle(t, begin(t, b"k").lead, 404, head, b"\r\n\r\n"), OK)
            told = http.replay(t, b"k")
            self.assertEqual((told.status, told.body), (404, b"\r\n\r\n"))
            self.assertEqual(told.headers, [("X-A", "1"), ("X-A", "2"), ("Idempotent-Replayed", "true")])

    def test_the_record_is_the_released_one(self):
        with rules() as http, a_table(completed_ttl_ms=FOREVER) as t:
            http.settle(t, begin(t, b"k").lead, 201, b"X-A: \xffb\r\n", b"the body")
            self.assertEqual(begin(t, b"k").data, b"\x01\x01\x00\x03\x00X-A\x02\x00\x00\x00\xffbthe body")

    def test_what_becomes_of_the_key(self):
        for status, head, keep, kept in [
            (201, b"", USUAL, True),
            (429, b"", USUAL, False),
            (409, b"Retry-After: 1", USUAL, False),
            (500, b"", USUAL, False),
            (500, b"", KEEP, True),
            (201, b"", NOTHING_HAPPENED, False),
            (201, b"", MAY_HAVE_HAPPENED, False),
            (201, b"onceflight-keep: no", KEEP, False),
        ]:
            with rules() as http, a_table(completed_ttl_ms=FOREVER) as t:
                self.assertEqual(http.settle(t, begin(t, b"k").lead, status, head, keep=keep), OK)
                self.assertEqual(http.replay(t, b"k") is not None, kept, (status, head, keep))
        self.assertEqual(
            [api.http_keep(status) for status in (200, 404, 500)], [KEEP, NOTHING_HAPPENED, MAY_HAVE_HAPPENED]
        )

    def test_those_who_wait_share_what_isnt_kept(self):
        with rules() as http, a_table() as t:
            lead = begin(t, b"k").lead
            waiting = Thread(begin, t, b"k")
            until_waiting(t, 1)
            http.settle(t, lead, 429, b"X-A: 1")
            self.assertEqual(waiting.result().status, 429)

    def test_too_large_to_keep(self):
        with rules() as http, a_table(completed_ttl_ms=FOREVER, max_response_len=50) as t:
            for key, body, size in [
                (b"read", b"x" * 51, None),
                (b"unread", b"", TOO_LARGE),
                (b"with its head", b"x" * 50, None),
            ]:
                self.assertEqual(http.settle(t, begin(t, key).lead, 202, b"X-A: 1", body, size=size), OK)
                told = http.replay(t, key)
                self.assertEqual((told.status, told.problem), (409, "response-not-kept"))
                self.assertIn(b"status 202", told.body)
            for status in (429, 500):  # whoever waits leads, and isn't told that it was executed
                lead = begin(t, b"k").lead
                waiting = Thread(begin, t, b"k")
                until_waiting(t, 1)
                self.assertEqual(http.settle(t, lead, status, size=TOO_LARGE), OK)
                self.assertEqual(waiting.result().code, LEAD)
                api.cancel(t, waiting.result().lead)

    def test_whatever_is_wrong_with_a_response_it_was_executed(self):
        with rules() as http, a_table(completed_ttl_ms=FOREVER) as t:
            for head, status, problem in [
                (b"X-A: 1\r\ninjected", 201, "response-not-kept"),
                (b"X A: 1", 201, "response-not-kept"),
                (b"X-A: \x01", 201, "response-not-kept"),
                (b"", 20, "record-corrupt"),
            ]:
                self.assertEqual(http.settle(t, begin(t, head + b"k").lead, status, head), E_INVALID)
                self.assertEqual(http.replay(t, head + b"k").problem, problem)
            self.assertEqual(http.settle(t, begin(t, b"kept").lead, 201, b"Onceflight-Keep: maybe"), E_INVALID)
            self.assertEqual(http.replay(t, b"kept").status, 201)

    def test_created_then_ok(self):
        with rules(first_status=201, repeated_status=200) as http, a_table(completed_ttl_ms=FOREVER) as t:
            for method, status, first in [(b"POST", 204, 201), (b"POST", 404, 404), (b"PUT", 204, 204)]:
                self.assertEqual(api.http_first_status(http.pointer, method, status), first)
            http.settle(t, begin(t, b"k").lead, 204)
            self.assertEqual([http.replay(t, b"k", method).status for method in (b"PATCH", b"DELETE")], [200, 204])

    def test_corrupt_records_are_no_answer(self):
        with rules() as http, a_table(completed_ttl_ms=FOREVER) as t:
            whole = b"\x01\x01\x00\x01\x00a\x01\x00\x00\x00b"
            for data in [
                *(whole[:length] for length in range(len(whole))),
                b"\x02",
                b"\0\0",
                whole.replace(b"b", b"\n"),
            ]:
                complete(t, begin(t, b"k").lead, data, 200)
                self.assertEqual(http.replay(t, b"k").problem, "record-corrupt", data)
                api.forget(t, b"k", 1)

    def test_refusals(self):
        with rules(problems=b"urn:a:", docs=b"https://example.org/keys", retry_after_ms=2001) as http:
            for reason, status, problem, passes in [
                (E_MISMATCH, 422, "key-reused", False),
                (E_TIMEOUT, 409, "in-progress", True),
                (BYPASS, 409, "in-progress", True),
                (CODES["E_UNKNOWN"], 409, "outcome-unknown", False),
                (CODES["E_NOT_KEPT"], 409, "response-not-kept", False),
                (CODES["E_OVERLOADED"], 503, "overloaded", True),
                (E_STORE, 503, "unavailable", True),
                (MACROS["HTTP_INCOMPLETE"], 400, "request-incomplete", False),
                (MACROS["HTTP_LENGTH_REQUIRED"], 411, "length-required", False),
            ]:
                code, told = http.answer("refuse", reason)
                headers = dict(told.headers)
                self.assertEqual((code, told.status, told.problem), (OK, status, problem))
                self.assertEqual(json.loads(told.body)["type"], f"urn:a:{problem}")
                self.assertEqual(headers.get("Retry-After"), "3" if passes else None)
                self.assertEqual(headers["Link"], '<https://example.org/keys>; rel="help"')
            self.assertEqual(http.answer("refuse", 7), (E_INVALID, None))


class Stored(unittest.TestCase):
    def test_a_store_knows_a_key_in_every_state(self):
        with tempfile.TemporaryDirectory() as directory:
            out = c_void_p()
            self.assertEqual(api.table_open(f"sqlite:{directory}/a.db".encode(), None, byref(out)), OK)
            t = out.value
            self.assertEqual(api.stored(t, b"k", 1), 0)
            lead = begin(t, b"k").lead
            self.assertEqual(api.stored(t, b"k", 1), 1)
            complete(t, lead, b"done")
            self.assertEqual((api.stored(t, b"k", 1), api.stored(t, b"K", 1)), (1, 0))
            self.assertEqual((api.stored(None, b"k", 1), api.stored(t, None, 1)), (E_NULL, E_NULL))
            api.table_free(t)
        with a_table(completed_ttl_ms=FOREVER) as t:
            complete(t, begin(t, b"k").lead)
            self.assertEqual(api.stored(t, b"k", 1), 0)


class Pages(unittest.TestCase):
    def test_people_get_a_page(self):
        with rules() as http:
            for accept, kind in (
                (b"text/html,*/*;q=0.8", "text/html; charset=utf-8"),
                (b"*/*", "application/problem+json"),
            ):
                asked = HttpRequest(sizeof(HttpRequest), b"POST", accept=accept, accept_len=len(accept))
                checked, refused = c_void_p(), c_void_p()
                self.assertEqual(api.http_check_for(http.pointer, USUAL, byref(asked), None, byref(checked)), REFUSED)
                self.assertEqual(api.http_refuse_for(http.pointer, byref(asked), E_TIMEOUT, byref(refused)), OK)
                for answer, status in ((Answer(checked.value), 400), (Answer(refused.value), 409)):
                    self.assertEqual((answer.status, dict(answer.headers)["Content-Type"]), (status, kind))


class Misuse(unittest.TestCase):
    def test_what_cant_be(self):
        out = c_void_p(7)
        self.assertEqual(api.http_new(None, None), E_NULL)
        for options in [{"strip": b"a,b"}, {"docs": b"\xff"}, {"first_status": 1}, {"first_status": 201}]:
            self.assertEqual(api.http_new(byref(HttpOptions(sizeof(HttpOptions), **options)), byref(out)), E_INVALID)
            self.assertIsNone(out.value)
        self.assertEqual(api.http_new(byref(HttpOptions(3)), byref(out)), E_INVALID)
        api.http_free(None)
        self.assertEqual(api.http_requirement(None), E_NULL)
        self.assertEqual(api.http_keep(1000), E_INVALID)
        with a_table() as t:
            lead = begin(t, b"k").lead
            self.assertEqual(api.http_settle(t, lead, None, 0, 200, None, 0, None, 0), E_NULL)
            with rules() as http:
                for keep in 99, USUAL:  # the lead is over, whatever was wrong: nobody waits for it
                    lead = begin(t, b"k").lead
                    self.assertNotEqual(lead, 0)
                    self.assertEqual(http.settle(t, lead, keep=keep), E_INVALID if keep == 99 else OK)
        with rules() as http:
            at = http.pointer
            for code in [
                api.http_check(None, USUAL, b"POST", None, 0, None, byref(out)),
                api.http_check(at, USUAL, None, None, 0, None, byref(out)),
                api.http_check(at, USUAL, b"POST", None, 3, None, byref(out)),
                api.http_check(at, USUAL, b"POST", None, 0, None, None),
                api.http_identify(at, None, byref(HttpName(sizeof(HttpName))), byref(out)),
                api.http_identify(at, byref(HttpRequest(sizeof(HttpRequest))), None, byref(out)),
                api.http_identify(
                    at, byref(HttpRequest(sizeof(HttpRequest))), byref(HttpName(sizeof(HttpName))), byref(out)
                ),
                api.http_settle(None, 1, at, USUAL, 200, None, 0, None, 0),
                api.http_replay(at, b"POST", None, byref(out)),
                api.http_refuse(at, E_STORE, None),
                api.http_refuse_for(at, None, E_STORE, byref(out)),
                api.http_check_for(at, USUAL, None, None, byref(out)),
                api.http_first_status(None, b"POST", 200),
            ]:
                self.assertEqual(code, E_NULL)
            self.assertEqual(http.check(requirement=7), (E_INVALID, None))
            with a_table() as t:
                self.assertEqual(http.settle(t, 7), CODES["E_STALE"])


if __name__ == "__main__":
    unittest.main()
