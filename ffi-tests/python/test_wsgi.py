"""`onceflight.wsgi` without a server: what it asks of an application, and what it answers for one.

What a client sees is the HTTP suite's to test: test_wsgi_conformance.py.
"""

import contextlib
import io
import json
import socket
import sqlite3
import subprocess
import sys
import threading
import time
import unittest
import uuid
from pathlib import Path
from wsgiref.util import setup_testing_defaults
from wsgiref.validate import validator

import old_records
import wsgi_servers
from stores import PATIENCE, Sqlite, Thread
from support import in_child, onceflight
from onceflight.wsgi import EXECUTION, Idempotency, Keep, Requirement, authorization, user


class Answer:
    def __init__(self, status, headers, body):
        self.code, self.headers, self.body = int(status[:3]), headers, body

    def header(self, name):
        found = [value for field, value in self.headers if field.lower() == name.lower()]
        return found[0] if found else None

    @property
    def replayed(self):
        return self.header("Idempotent-Replayed") == "true"

    @property
    def problem(self):
        assert self.header("Content-Type") == "application/problem+json", self.headers
        told = json.loads(self.body)
        assert told["status"] == self.code
        return told["type"].rpartition(":")[2]


class App:
    """Counts, and answers as it is told."""

    def __init__(self, status="201 Created", headers=(), body=None):
        self.status, self.headers, self.body = status, list(headers), body
        self.executions = []

    def __call__(self, environ, start_response):
        size = int(environ.get("CONTENT_LENGTH") or 0)
        self.executions.append((environ.get(EXECUTION), environ["wsgi.input"].read(size)))
        start_response(self.status, [("Content-Type", "text/plain"), *self.headers])
        body = b"execution %d" % len(self.executions) if self.body is None else self.body
        return [body]

    def attempts(self):
        return [execution.attempt for execution, _ in self.executions]


def closing_generator(app):
    """A middleware that closes the response while its own is being iterated, as tracing middleware does."""

    def middleware(environ, start_response):
        with contextlib.closing(app(environ, start_response)) as response:
            yield from response

    return middleware


class Case(Sqlite, unittest.TestCase):
    def setUp(self):
        super().setUp()
        self.sent_key = f"order-{uuid.uuid4().hex}"

    def idempotency(self, app, *, make=Idempotency, **options):
        made = make(app, self.url, **options)
        self.addCleanup(lambda: made.table.close())
        return made

    def ask(self, app, method="POST", path="/pay", key="", body=b"payload", **environ):
        """What a server would send; `key` "" is this test's, None is none."""
        key = f'"{self.sent_key}"' if key == "" else key
        asked = {"REQUEST_METHOD": method, "SCRIPT_NAME": "", "PATH_INFO": path, "wsgi.input": io.BytesIO(body)}
        if body:
            asked["CONTENT_LENGTH"] = str(len(body))
        if key is not None:
            asked["HTTP_IDEMPOTENCY_KEY"] = key
        asked.update(environ)
        setup_testing_defaults(asked)
        asked.setdefault("QUERY_STRING", "")
        told = []
        written = io.BytesIO()
        pieces = app(asked, lambda *head: told.append(head) or written.write)
        try:
            written.writelines(pieces)
        finally:
            if hasattr(pieces, "close"):
                pieces.close()
        return Answer(told[-1][0], told[-1][1], written.getvalue())


class Requests(Case):
    def test_a_retry_has_the_first_response(self):
        app = App(headers=[("Set-Cookie", "a=1"), ("Date", "then"), ("Set-Cookie", "b=2")])
        served = validator(self.idempotency(validator(app)))
        first, again = [self.ask(served, HTTP_COOKIE="cart=7") for _ in range(2)]  # others get no Set-Cookie
        self.assertEqual((first.code, first.replayed, again.code, again.replayed), (201, False, 201, True))
        self.assertEqual((again.body, again.header("Content-Length")), (first.body, str(len(first.body))))
        kept = [pair for pair in again.headers if pair[0] == "Set-Cookie"]
        self.assertEqual(kept, [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")])
        self.assertEqual((first.header("Date"), again.header("Date")), ("then", None))
        ((execution, body),) = app.executions
        self.assertEqual((execution.key, execution.attempt, execution.checkpoint, body), (self.sent_key, 1, None, b"payload"))
        self.assertEqual(self.ask(served, body=b"another").problem, "key-reused")
        self.assertEqual(self.ask(served, QUERY_STRING="a=1").problem, "key-reused")

    def test_a_response_that_is_kept_is_not_compressed(self):
        """The client that repeats the request may read no gzip."""

        def app(environ, start_response):
            start_response("201 Created", [("Content-Type", "text/plain")])
            return [environ["HTTP_ACCEPT_ENCODING"].encode()]

        environ = {"HTTP_ACCEPT_ENCODING": "gzip"}
        self.assertEqual(self.ask(self.idempotency(app), **environ).body, b"identity")
        self.assertEqual(self.ask(self.idempotency(app), "GET", key=None, **environ).body, b"gzip")

    def test_store_rejects_the_limits_of_memory(self):
        with self.assertRaisesRegex(onceflight.InvalidArgument, "max_completed applies only"):
            Idempotency(App(), self.url, max_completed=1000)

    def test_stored_records_keep_their_names(self):
        """What deployments have stored is found by these bytes."""
        environ = {
            "HTTP_AUTHORIZATION": "Bearer ada", "HTTP_HOST": "shop.example", "PATH_INFO": "/orders", "QUERY_STRING": "a=1",
        }  # fmt: skip
        keyed = self.idempotency(App())._keyed(environ, "POST", "k", b"tea")
        self.assertEqual(keyed.name, b"f4c062cebd957d46837a48c7aacdfbf1k@shop.example")
        with_host, without_host, _ = (bytes(scope).hex() for scope in keyed.record.legacy_scopes)
        self.assertEqual((with_host, without_host), ("1861b26773821193207b0337de796a79", "f4c062cebd957d46837a48c7aacdfbf1"))
        self.assertEqual(bytes(keyed.record.legacy_fingerprints[1]).hex(), "f17f25837543e4207d50755da3d45044")

    def test_without_a_key_nothing_is_touched(self):
        """Not even the table is opened: this one couldn't be."""
        pieces = iter([b"as it is"])
        served = Idempotency(lambda environ, start_response: pieces, "sqlite:/no/such/directory/a.db")
        environ = {"REQUEST_METHOD": "GET"}
        self.assertIs(served(environ, None), pieces)
        self.assertEqual(environ, {"REQUEST_METHOD": "GET"})

    def test_choices(self):
        app = App(headers=[("X-Secret", "1"), ("X-Other", "2")])
        served = self.idempotency(
            app,
            require=lambda method, path: Requirement.REQUIRED if path == "/pay" else Requirement.OFF,
            principal=lambda environ: environ["REMOTE_USER"],
            payload=lambda environ, body: body[:3],
            strip=["X-SECRET"],
            secret=b"0123456789abcdef",
            docs="https://example.org/keys",
        )
        missing = self.ask(served, "GET", key=None)
        self.assertEqual((missing.problem, missing.header("Link")), ("key-missing", '<https://example.org/keys>; rel="help"'))
        self.assertEqual(self.ask(served, path="/other", key=None).code, 201)
        first = self.ask(served, key="bare", body=b"one and", REMOTE_USER="ada")
        again = self.ask(served, key='"bare"', body=b"one or", REMOTE_USER="ada")
        self.assertEqual((again.body, again.replayed), (first.body, True))
        self.assertEqual((first.header("X-Secret"), again.header("X-Secret"), again.header("X-Other")), ("1", None, "2"))
        self.assertFalse(self.ask(served, key="bare", REMOTE_USER="bob").replayed)

    def test_a_proxy_asks_again_for_a_replay(self):
        served = self.idempotency(App())
        for asked, told in ({"HTTP_ONCEFLIGHT_ATTEMPT": "1"}, "no"), ({}, None):
            self.ask(served)
            again = self.ask(served, **asked)
            self.assertEqual((again.replayed, again.header("Onceflight-Keep")), (True, told))

    def test_a_verified_user_keeps_its_keys_when_its_token_changes(self):
        served = self.idempotency(App())
        first = self.ask(served, HTTP_AUTHORIZATION="Bearer 1", REMOTE_USER="ada")
        again = self.ask(served, HTTP_AUTHORIZATION="Bearer 2", REMOTE_USER="ada")
        self.assertEqual((again.body, again.replayed), (first.body, True))
        # What a client claims itself is a credential like another.
        with self.assertLogs("onceflight.wsgi", "WARNING"):
            for claim in ({"HTTP_REMOTE_USER": "ada"}, {"HTTP_AUTHORIZATION": "\0ada"}):
                self.assertFalse(self.ask(served, **claim).replayed)

    def test_a_name_that_a_server_has_only_read_is_no_verified_user(self):
        """nginx's $remote_user is the name of Basic credentials, whatever the password."""
        served = self.idempotency(App())
        known = [user({"REMOTE_USER": "ada", "HTTP_AUTHORIZATION": f"basic {secret}"}) for secret in ("YWRhOjE=", "YWRhOjI=")]
        self.assertEqual(known, [b"basic YWRhOjE=", b"basic YWRhOjI="])
        self.ask(served, REMOTE_USER="ada", HTTP_AUTHORIZATION="Basic YWRhOjE=")
        self.assertFalse(self.ask(served, REMOTE_USER="ada", HTTP_AUTHORIZATION="Basic YWRhOjI=").replayed)

    def test_one_request_under_two_credentials_is_warned_of(self):
        served = self.idempotency(App())
        with self.assertLogs("onceflight.wsgi", "WARNING") as logged:
            for token in "112":
                self.ask(served, HTTP_AUTHORIZATION=f"Bearer {token}")
        self.assertEqual(len(logged.output), 1)
        self.assertIn(f"{self.sent_key} came with one payload under two credentials", logged.output[0])
        self.assertNotIn("Bearer", logged.output[0])

    def test_bodies_come_in_many_ways(self):
        app = App()
        served = self.idempotency(app, max_request=10)
        first = self.ask(served, body=b"0123456789")
        chunked = {"HTTP_TRANSFER_ENCODING": "chunked", "CONTENT_LENGTH": ""}
        again = self.ask(served, body=b"0123456789", **chunked, **{"wsgi.input_terminated": True})
        self.assertEqual((again.body, again.replayed), (first.body, True))
        self.assertEqual(self.ask(served, body=b"0123456789", **chunked).problem, "length-required")
        late = io.BytesIO()  # what is too long isn't read
        for input, length in [(io.BytesIO(b"01234"), "10"), (late, "ten"), (late, "-1")]:
            asked = {"wsgi.input": input, "CONTENT_LENGTH": length}
            self.assertEqual(self.ask(served, **asked).problem, "request-incomplete")
        self.assertEqual(self.ask(served, CONTENT_LENGTH="11").problem, "request-too-large")
        endless = {"CONTENT_LENGTH": "", "wsgi.input_terminated": True}
        self.assertEqual(self.ask(served, body=b"x" * 11, **endless).problem, "request-too-large")
        self.assertEqual([body for _, body in app.executions], [b"0123456789"])

    def test_a_request_that_waits_for_itself_is_told_so(self):
        def app(environ, start_response):
            inner.append(self.ask(served))
            start_response("200 OK", [])
            return [b"outer"]

        inner, served = [], self.idempotency(app, wait=PATIENCE)
        self.assertEqual(self.ask(served).body, b"outer")
        self.assertEqual([answer.problem for answer in inner], ["in-progress"])


    def test_an_application_may_change_its_request(self):
        """What a request is known by is decided before the application has it: item 15."""

        def app(environ, start_response):
            executed.append(environ["wsgi.input"].read())
            changed = {
                "REQUEST_METHOD": "PUT",
                "PATH_INFO": "/another",
                "QUERY_STRING": "way",
                "HTTP_AUTHORIZATION": "another",
                "HTTP_IDEMPOTENCY_KEY": '"another"',
                "wsgi.input": io.BytesIO(b"900"),
            }
            environ.update(changed)
            start_response("201 Created", [])
            return [b""]

        executed = []
        served = self.idempotency(app)
        for replayed in [False, True]:
            self.assertEqual(self.ask(served, body=b"100").replayed, replayed)
        self.assertEqual(self.ask(served, body=b"900").problem, "key-reused")
        self.assertEqual(executed, [b"100"])


class Disabled(Case):
    """Item 49; that it is said once, and that nothing is kept, is for the HTTP suite."""

    def disabled(self, app, **options):
        with self.assertWarnsRegex(UserWarning, "disabled") as warned:
            made = Idempotency(app, "sqlite:/nowhere/at all", disabled=True, **options)
        self.assertEqual(warned.filename, __file__)
        return made

    def test_an_application_finds_what_it_expects(self):
        app = App()
        served = self.disabled(app)
        for key in ["", "", None, None]:
            self.ask(served, key=key)
        found = [execution for execution, _ in app.executions]
        self.assertEqual({(execution.attempt, execution.checkpoint) for execution in found}, {(1, None)})
        fences = [execution.fence for execution in found]
        self.assertEqual(fences, sorted(set(fences)))
        self.assertEqual([execution.key for execution in found[:2]], [self.sent_key] * 2)
        self.assertEqual(len({execution.key for execution in found}), 3)
        found[0].set_checkpoint(b"kept nowhere")
        # Where none is expected there is none.
        for method in ["GET", "PUT", "DELETE"]:
            self.ask(served, method, key=None)
        self.assertEqual([execution for execution, _ in app.executions[4:]], [None] * 3)

    def test_a_success_is_told_as_at_first(self):
        served = self.disabled(App("202 Accepted"), successes=(201, 200))
        self.assertEqual([self.ask(served).code for _ in range(2)], [201, 201])
        self.assertEqual(self.ask(served, "GET", key=None).code, 202)

    def test_a_file_isnt_the_servers_own(self):
        def app(environ, start_response):
            start_response("200 OK", [])
            return environ["wsgi.file_wrapper"](io.BytesIO(b"what is in the file"), 4)

        told = self.ask(self.disabled(app), **{"wsgi.file_wrapper": lambda *_: self.fail("the server's own")})
        self.assertEqual(told.body, b"what is in the file")


class Checkpoints(Case):
    """What an execution leaves for the next one; of other processes the HTTP suite tells."""

    def leaving(self, *statuses, leave=b"charged", at_most_once=False):
        """Each execution leaves something, and answers so; an exception is raised."""

        def app(environ, start_response):
            execution = environ[EXECUTION]
            found.append(execution)
            status = statuses[len(found) - 1]
            execution.set_checkpoint(leave)
            if status is None:
                raise ValueError
            start_response(status, [])
            return [b""]

        found = []
        return self.idempotency(app, at_most_once=at_most_once), found

    def test_the_next_execution_finds_it(self):
        for lost in ["500 Broke", "503 Busy", None]:
            with self.subTest(lost=lost):
                self.sent_key = f"order-{uuid.uuid4().hex}"
                served, found = self.leaving(lost, "201 Created")
                if lost is None:
                    with self.assertRaises(ValueError):
                        self.ask(served)
                else:
                    self.ask(served)
                self.assertEqual(self.ask(served, body=b"another").problem, "key-reused")
                self.ask(served)
                told = [(execution.attempt, execution.checkpoint) for execution in found]
                self.assertEqual(told, [(1, None), (2, b"charged")])

    def test_the_default_warns_once_that_no_failure_resumes(self):
        served, _ = self.leaving("429 Later", "500 Broke", at_most_once=None)
        with self.assertLogs("onceflight.wsgi", "WARNING") as logs:
            self.assertEqual([self.ask(served).code for _ in range(3)], [429, 500, 409])
        self.assertEqual(["at_most_once=False" in line for line in logs.output], [True])

    def test_what_comes_after_the_answer_is_refused(self):
        for status in ["201 Created", "500 Broke", "503 Busy"]:
            self.sent_key = f"order-{uuid.uuid4().hex}"
            served, found = self.leaving(status)
            self.ask(served)
            with self.assertRaises(onceflight.Stale):
                found[0].set_checkpoint(b"late")

    def test_one_that_is_too_large_is_told(self):
        def app(environ, start_response):
            with self.assertRaises(onceflight.TooLarge):
                environ[EXECUTION].set_checkpoint(b"x" * 11)
            start_response("201 Created", [])
            return [b""]

        self.assertEqual(self.ask(self.idempotency(app, max_response_len=10)).code, 201)


class Responses(Case):
    def replays(self, app):
        """What is told first and again of an application's response."""
        served = validator(self.idempotency(validator(app)))
        first, again = self.ask(served), self.ask(served)
        self.assertEqual((first.replayed, again.replayed), (False, True))
        self.assertEqual((first.code, first.body), (again.code, again.body))
        return first

    def test_write(self):
        def app(environ, start_response):
            write = start_response("200 OK", [("Content-Type", "text/plain")])
            write(b"written, ")
            return [b"returned"]

        self.assertEqual(self.replays(app).body, b"written, returned")

    def test_a_file(self):
        class Sent:
            """As a server's may be: not to be read by anybody."""

            def __init__(self, file, size=8192):
                raise AssertionError("the server's own")

        def app(environ, start_response):
            start_response("200 OK", [])
            return environ["wsgi.file_wrapper"](files[-1], 4)

        files = []
        served = self.idempotency(app)
        for _ in range(2):
            files.append(io.BytesIO(b"what is in the file"))
            told = self.ask(served, **{"wsgi.file_wrapper": Sent})
            self.assertEqual(told.body, b"what is in the file")
        self.assertEqual([file.closed for file in files], [True, False])

    def test_close_is_called_once(self):
        class Pieces(list):
            def close(self):
                closed.append(True)

        def app(environ, start_response):
            start_response("200 OK", [("Content-Type", "text/plain")])
            return Pieces([b"a"])

        closed = []
        self.replays(app)
        self.assertEqual(closed, [True])

    def with_failing_close(self, length="5"):
        """Returns an application whose ``close()`` raises. It counts its executions in ``self.executions``."""

        class Body(list):
            def close(self):
                raise ConnectionError("the mail server is down")

        def app(environ, start_response):
            self.executions += 1
            start_response("201 Created", [("Content-Length", length)])
            return Body([b"saved"])

        self.executions = 0
        return app

    def check_the_response_precedes_a_failing_close(self, app):
        served, heads = self.idempotency(app), []
        environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/pay", "HTTP_IDEMPOTENCY_KEY": self.sent_key}
        setup_testing_defaults(environ)
        response = served(environ, lambda status, headers: heads.append(status))
        self.assertEqual((heads, b"".join(response)), (["201 Created"], b"saved"))
        self.assertTrue(self.ask(served, body=b"").replayed, "the key is settled although nobody has closed")
        self.assertRaisesRegex(ConnectionError, "mail server", response.close)
        self.assertEqual((self.ask(served, body=b"").body, self.executions), (b"saved", 1))

    def test_a_response_is_stored_and_sent_before_close(self):
        self.check_the_response_precedes_a_failing_close(self.with_failing_close())

    def test_a_generator_that_fails_after_a_complete_body_keeps_its_response(self):
        self.check_the_response_precedes_a_failing_close(closing_generator(self.with_failing_close()))

    def test_a_generator_that_fails_in_an_incomplete_body_loses_its_response(self):
        served = self.idempotency(closing_generator(self.with_failing_close(length="6")), at_most_once=False)
        for _ in range(2):
            self.assertRaises(ConnectionError, self.ask, served)
        self.assertEqual(self.executions, 2)

    def test_a_response_is_closed_if_the_server_rejects_its_headers(self):
        def reject(*head):
            raise ValueError

        served = self.idempotency(self.with_failing_close())
        with self.assertRaisesRegex(ConnectionError, "mail server"):
            served({"REQUEST_METHOD": "POST", "HTTP_IDEMPOTENCY_KEY": self.sent_key}, reject)

    def test_an_error_page_takes_the_place_of_what_was_begun(self):
        def app(environ, start_response):
            start_response("200 OK", [("Content-Type", "text/plain")])
            try:
                raise ValueError
            except ValueError:
                start_response("203 Other", [("Content-Type", "text/plain")], sys.exc_info())
            return [b"no such thing"]

        told = self.replays(app)
        self.assertEqual((told.code, told.body), (203, b"no such thing"))

    def test_but_not_of_what_would_be_sent(self):
        def app(environ, start_response):
            start_response("200 OK", [])
            yield b"sent"
            try:
                raise ValueError("too late")
            except ValueError:
                start_response("500 Broke", [], sys.exc_info())

        with self.assertRaisesRegex(ValueError, "too late"):
            self.ask(self.idempotency(app))

    def test_applications_that_dont_keep_to_the_protocol(self):
        def silent(environ, start_response):
            return []

        def early(environ, start_response):
            return [b"a"]

        def twice(environ, start_response):
            start_response("200 OK", [])
            start_response("200 OK", [])

        for app in (silent, early, twice):
            with self.assertRaises(AssertionError):
                self.ask(self.idempotency(app), key=app.__name__)

    def test_head_has_no_body(self):
        app = App(headers=[("Content-Length", "11")])
        served = self.idempotency(app, require=lambda method, path: Requirement.REQUIRED)
        for replayed in (False, True):
            told = self.ask(served, "HEAD", body=b"")
            self.assertEqual((told.code, told.body, told.replayed), (201, b"", replayed))
        self.assertEqual(self.ask(served, "HEAD", key=None).body, b"")

    def test_no_length_where_there_may_be_none(self):
        app = App("204 No Content", body=b"")
        served = self.idempotency(app)
        self.assertEqual([self.ask(served).header("Content-Length") for _ in range(2)], [None, None])

    def test_a_buffered_django_response_is_stored_before_the_client_reads_it(self):
        class Response:
            streaming = False

            def __iter__(self):
                return iter([b"pa", b"id"])

        def app(environ, start_response):
            start_response("200 OK", [("Content-Type", "text/plain")])
            return Response()

        def client_that_never_reads(environ, start_response):
            unread.append(served(environ, start_response))
            return []

        served, unread = self.idempotency(app), []
        self.ask(client_that_never_reads)
        retry = self.ask(served)
        self.assertEqual((retry.code, retry.body, retry.replayed), (200, b"paid", True))

    def test_a_stream_of_events_is_sent_as_it_comes(self):
        def app(environ, start_response):
            start_response("200 OK", [("Content-Type", "text/event-stream; charset=utf-8")])
            for number in range(3):
                made.append(number)
                yield b"%d" % number

        def server(environ, start_response):
            for piece in served(environ, start_response):
                sent.append((piece, len(made)))
                yield piece

        made, sent = [], []
        served = self.idempotency(app)
        self.assertEqual(self.ask(server).body, b"012")
        self.assertEqual([pair for pair in sent if pair[0]], [(b"0", 1), (b"1", 2), (b"2", 3)])
        self.assertEqual((self.ask(served).body, made), (b"012", [0, 1, 2]))

    def test_a_stream_without_an_end_is_given_up_after_its_client_has_left(self):
        def app(environ, start_response):
            attempts.append(environ[EXECUTION].attempt)
            start_response("200 OK", [("Content-Type", "text/event-stream")])
            return iter(lambda: b":\n", None)

        attempts, served = [], self.idempotency(app, finish_within=0.01, at_most_once=False)
        for _ in range(2):
            served({"REQUEST_METHOD": "POST", "HTTP_IDEMPOTENCY_KEY": self.sent_key}, lambda *head: None).close()
        self.assertEqual(attempts, [1, 2])

    def test_nothing_happened_is_no_crash(self):
        def app(environ, start_response):
            raise onceflight.NothingHappened("The bank is closed")

        served = self.idempotency(app, at_most_once=True)
        self.assertEqual([self.ask(served).problem for _ in range(2)], ["nothing-happened"] * 2)

    def test_nothing_happened_of_an_inner_key_blocks_the_request(self):
        shipments = onceflight.Table(at_most_once=True, completed_ttl=60)

        def app(environ, start_response):
            with shipments.begin("order 7"):
                raise onceflight.NothingHappened("No stock")

        served = self.idempotency(app, at_most_once=True)
        self.assertRaises(onceflight.NothingHappened, self.ask, served)
        self.assertEqual(self.ask(served).problem, "outcome-unknown")


class Former(Case):
    """Requests of verified users whose legacy records are named after their credentials."""

    def setUp(self):
        super().setUp()
        self.app = App()
        self.table = self.idempotency(App()).table

    def retry(self, body=b"tea", **options):
        environ = {"HTTP_AUTHORIZATION": "Bearer ada", "REMOTE_USER": "ada", "HTTP_HOST": "shop.example", "QUERY_STRING": "a=1"}
        return self.ask(self.idempotency(self.app, **options), path="/orders", key="k", body=body, **environ)

    def test_their_responses_are_found(self):
        old_records.complete(old_records.begin(self.table))
        again = self.retry()
        self.assertEqual((again.body, again.replayed), (old_records.BODY, True))
        self.assertEqual(self.retry(b"another").problem, "key-reused")
        self.assertEqual(self.app.executions, [])

    def test_one_in_progress_is_waited_for(self):
        lead = old_records.begin(self.table)
        self.assertEqual(self.retry(wait=0).problem, "in-progress")
        old_records.complete(lead)
        self.assertTrue(self.retry().replayed)
        self.assertEqual(self.app.executions, [])

    def test_an_attempt_that_was_lost_counts(self):
        lead = old_records.begin(self.table)
        lead.checkpoint(b"charged")
        lead.abandon()
        self.assertEqual(self.retry().problem, "outcome-unknown")
        self.retry(at_most_once=False)
        (execution, _), = self.app.executions
        self.assertEqual((execution.attempt, execution.checkpoint), (2, b"charged"))
        self.assertTrue(self.retry().replayed)


class Django(unittest.TestCase):
    def test_its_users_are_known_by_their_sessions(self):
        found = wsgi_servers.python()
        if found is None:
            self.skipTest("no Django")
        program = Path(__file__).with_name("django_users.py")
        told = subprocess.run([found, str(program)], stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True)
        each = ["ada paid 7 ", "ada paid 7 again", "bob paid 7 ", "AnonymousUser paid 7 "]
        self.assertEqual(told.stdout.split("\n"), [*each, *each, "ada paid 7 ", "ada paid 7 ", ""])


class Large(Case):
    """Responses that have outgrown what is kept."""

    PIECES, PIECE = 40, b"x" * 10

    def app(self, status="200 OK", fails=False):
        def pieces():
            try:
                for _ in range(self.PIECES):
                    self.made += 1
                    yield self.PIECE
                if fails:
                    raise ValueError("in the end")
            finally:
                self.closed += 1

        def app(environ, start_response):
            start_response(status, [("Content-Length", "400"), ("Onceflight-Keep", "1h")][: 1 + (status == "200 OK")])
            return pieces()

        self.made = self.closed = 0
        return app

    def begin(self, served):
        """The response's head, and its pieces as the server gets them."""
        environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/pay", "HTTP_IDEMPOTENCY_KEY": self.sent_key}
        head = []
        return head, served(environ, lambda *told: head.extend(told))

    def test_they_are_sent_as_they_come(self):
        served = self.idempotency(self.app(), max_response_len=50)
        head, response = self.begin(served)
        self.assertEqual((head, self.made), (["200 OK", [("Content-Length", "400")]], 6))
        pieces = iter(response)
        self.assertEqual([next(pieces) for _ in range(3)], [self.PIECE * 5, self.PIECE, self.PIECE])
        self.assertEqual(self.made, 7)
        # The key is settled before the client has anything.
        self.assertEqual(self.ask(served, body=b"").problem, "response-not-kept")
        self.assertEqual((b"".join(pieces), self.made), (self.PIECE * 33, self.PIECES))
        response.close()
        self.assertEqual(self.closed, 1)

    def test_a_server_may_stop_before_the_end(self):
        _, response = self.begin(self.idempotency(self.app(), max_response_len=50))
        response.close()
        self.assertEqual((self.made, self.closed), (6, 1))

    def test_what_raises_in_the_end_was_executed(self):
        served = self.idempotency(self.app(fails=True), max_response_len=50)
        with self.assertRaisesRegex(ValueError, "in the end"):
            list(self.begin(served)[1])
        self.assertEqual(self.ask(served, body=b"").problem, "response-not-kept")

    def test_what_wasnt_executed_leaves_the_key_free(self):
        for _ in range(2):
            _, response = self.begin(self.idempotency(self.app("429 Busy"), max_response_len=50))
            self.assertEqual(len(b"".join(response)), 400)

    def test_an_application_may_write_by_itself(self):
        def app(environ, start_response):
            write = start_response("200 OK", [("Content-Length", "94")])
            for number in range(9):
                write(self.PIECE)
                seen.append(len(sent))
            return [b"last"]

        def start_response(*head):
            heads.append(head)
            return sent.append

        seen, sent, heads, served = [], [], [], self.idempotency(app, max_response_len=50)
        environ = {"REQUEST_METHOD": "POST", "HTTP_IDEMPOTENCY_KEY": self.sent_key}
        sent.extend(served(environ, start_response))
        self.assertEqual((seen, len(heads)), ([0] * 5 + [2, 3, 4, 5], 1))
        self.assertEqual(b"".join(sent), self.PIECE * 9 + b"last")


class Outcomes(Case):
    def test_what_raises_may_have_happened(self):
        """Its exception is the server's, and the next attempt knows that there was one."""

        class Broken:
            def __init__(self):
                self.attempts, self.closed = [], 0

            def __call__(self, environ, start_response):
                self.attempts.append(environ[EXECUTION].attempt)
                start_response("200 OK", [])
                if len(self.attempts) == 1:
                    raise KeyboardInterrupt
                return self

            def __iter__(self):
                if len(self.attempts) == 2:
                    raise ValueError("midway")
                return iter([b"third"])

            def close(self):
                self.closed += 1

        app = Broken()
        served = self.idempotency(app, at_most_once=False)
        with self.assertRaises(KeyboardInterrupt):
            self.ask(served)
        with self.assertRaisesRegex(ValueError, "midway"):
            self.ask(served)
        self.assertEqual(self.ask(served).body, b"third")
        self.assertEqual((app.attempts, app.closed), ([1, 2, 3], 2))

    def test_by_default_an_exception_blocks_its_key(self):
        def app(environ, start_response):
            raise ValueError("the mail server is down")

        for options in {}, {"replay_all": True}, {"keep": lambda status: Keep.NOTHING_HAPPENED}:
            self.sent_key = f"order-{uuid.uuid4().hex}"
            served = self.idempotency(app, **options)
            self.assertRaises(ValueError, self.ask, served)
            self.assertEqual(self.ask(served).problem, "outcome-unknown")
        failures = [record.last_failure for record in served.table.undecided()]
        self.assertEqual(failures, ["ValueError: the mail server is down"] * 3)

    def test_the_default_needs_no_room_in_a_full_memory_table(self):
        served = Idempotency(App("500 Broke"), "memory:", max_completed=4, max_in_flight=4)
        self.addCleanup(served.table.close)
        self.assertEqual({self.ask(served, key=f"order-{number}").code for number in range(200)}, {500})

    def test_or_is_held(self):
        def app(environ, start_response):
            raise ValueError

        served = self.idempotency(app, on_lease_expired="hold")
        with self.assertRaises(ValueError):
            self.ask(served)
        self.assertEqual(self.ask(served).problem, "outcome-unknown")


class Held:
    """Begins, and goes on when it is told."""

    def __init__(self, status):
        self.status, self.code = status, int(status[:3])
        self._begun, self._go = threading.Event(), threading.Event()
        self.begun, self.go = Thread(self._begun.wait, PATIENCE), self._go.set

    def __call__(self, environ, start_response):
        self._begun.set()
        assert self._go.wait(PATIENCE)
        start_response(self.status, [])
        return [b"held"]


class Stores(Case):
    def test_an_operator_finds_a_record_by_its_name(self):
        """Item 46: by who asked for what, and the key; it is for a command line, and so printable."""
        served = self.idempotency(App())
        self.ask(served, HTTP_AUTHORIZATION="Basic YWRhOg==")
        self.ask(served, "PUT", "/other")
        names = [
            served.name_of(self.sent_key, "/pay", principal="Basic YWRhOg=="),
            served.name_of(self.sent_key, "/other", method="PUT"),
        ]
        scope = onceflight.fingerprint("scope", "Basic YWRhOg==", "POST", "/pay")
        self.assertEqual(names[0], scope.hex() + self.sent_key)
        with contextlib.closing(sqlite3.connect(self.path)) as file:
            found = file.execute("SELECT lower(hex(scope)) || CAST(key AS TEXT) FROM onceflight_records").fetchall()
        self.assertLessEqual({(name,) for name in names}, set(found))
        self.assertTrue(all(name.isascii() and name.isprintable() for name in names))
        self.assertEqual(served.table.stats().leads, 2)

    def test_a_store_that_is_away_is_503(self):
        app = App()
        served = Idempotency(app, "sqlite:/no/such/directory/a.db")
        with self.assertLogs("onceflight.wsgi", "ERROR") as logs:
            told = self.ask(served)
        self.assertEqual((told.code, told.problem, told.header("Retry-After")), (503, "unavailable", "1"))
        self.assertEqual((app.executions, len(logs.output)), ([], 1))

    def test_no_request_waits_for_a_store_that_is_starting(self):
        # The port stays in use by a connection, because macOS doesn't refuse connections to a socket that is only bound.
        with socket.create_server(("127.0.0.1", 0)) as other, socket.socket() as taken:
            taken.bind(("127.0.0.1", 0))
            taken.connect(other.getsockname())
            served = Idempotency(App(), f"redis://127.0.0.1:{taken.getsockname()[1]}", store_timeout=PATIENCE)
            began = time.monotonic()
            with self.assertLogs("onceflight.wsgi", "ERROR"):
                self.assertEqual(self.ask(served).code, 503)
        self.assertLess(time.monotonic() - began, PATIENCE / 2)

    def test_what_raises_is_told_as_it_was(self):
        """Item 37: though the store can't be told that the key is given up."""

        def app(environ, start_response):
            attempts.append(environ[EXECUTION].attempt)
            if len(attempts) == 1:
                lockers.append(self.locked())
                raise ValueError("its own words")
            start_response("201 Created", [])
            return [b"done"]

        attempts, lockers, served = [], [], self.idempotency(app, store_timeout=0.2, at_most_once=False)
        with self.assertRaisesRegex(ValueError, "its own words"):
            self.ask(served)
        lockers[0].communicate()
        self.assertEqual(self.ask(served).body, b"done")
        self.assertEqual(attempts, [1, 2])

    def test_mistakes_are_told_at_once(self):
        with self.assertRaises(TypeError):
            Idempotency(App(), self.url, no_such_option=1)
        with self.assertRaisesRegex(TypeError, "use onceflight.asgi"):
            Idempotency(lambda scope, receive, send: None, self.url)
        for url, error in ("no such:secret@store", onceflight.InvalidArgument), (b"redis://:secret@host", TypeError):
            with self.assertRaisesRegex(error, "^url isn't a URL: pass .* such as url='sqlite:") as raised:
                Idempotency(App(), url)
            self.assertNotIn("secret", str(raised.exception))
        wrong = {
            "lease": (0, "soon"), "heartbeat": ("no",), "max_lead": (-1,), "offer": (0,), "store_timeout": (0,),
            "completed_ttl": (-1, "1h"), "max_in_flight": (0,), "max_waiters": (-1,), "max_completed": (1.5,),
            "max_completed_bytes": ("1M",), "max_key_len": (-1,), "max_response_len": (-1,),
            "on_cancel": ("fail",), "on_lease_expired": ("held",),
            "wait": ("soon", -1, float("nan")), "retry_after": (-1, "1"), "max_request": (-1, "16M"),
            "strict_keys": ("No",), "strip": ("Set-Cookie", ["Set-Cookie:"], 7),
            "successes": (201, (201,), (0, 1)), "secret": ("0123456789abcdef", b"short"), "problems": (7,), "docs": (7,),
            "aliases": ("shop.example", ["https://shop.example"], [7]), "login_pages": ("login", ["a/b"], ["my login"]),
            "replay_all": ("no",), "at_most_once": ("0",), "principal": (b"me",), "require": (True,), "payload": (None,), "keep": (200,), "disabled": ("0",),
        }  # fmt: skip
        for name, values in wrong.items():
            for value in values:
                with self.subTest(f"{name}={value!r}"):
                    with self.assertRaisesRegex((TypeError, ValueError), f"^{name}.*: pass .* such as {name}="):
                        Idempotency(App(), self.url, **{name: value})

    def test_every_store_has_a_url_that_is_accepted(self):
        for scheme in (
            "sqlite:shop.db", "postgres://host/shop", "postgresql://host/shop", "redis://host", "rediss://host",
            "redis-cluster://host:1,host:2", "rediss-cluster://host", "redis+sentinel://host/0?service=shop",
            "rediss+sentinel://host/0?service=shop", "memcached://host:1", "memcacheds://host:1",
        ):  # fmt: skip
            with self.subTest(scheme):
                Idempotency(App(), scheme)  # opens nothing

    def test_options_may_say_that_there_is_no_limit(self):
        """And a flag may be anything that is true or false, such as a variable of the environment."""
        served = self.idempotency(
            App(), wait=None, max_request=float("inf"), max_response_len=float("inf"), disabled=None, strict_keys=""
        )
        self.assertEqual(self.ask(served).body, b"execution 1")
        self.assertTrue(self.ask(served).replayed)
        with self.assertWarns(UserWarning):
            Idempotency(App(), self.url, disabled="yes")

    def test_each_process_has_a_table_of_its_own(self):
        """A worker that is forked after requests were served opens its own."""
        app = App()
        served = Idempotency(app, "memory:")
        self.addCleanup(served.table.close)
        self.assertEqual(self.ask(served).body, b"execution 1")
        self.assertEqual(in_child(lambda: self.ask(served).body), "b'execution 2'")
        self.assertTrue(self.ask(served).replayed)

    def test_an_sqlite_file_must_not_be_open_at_the_fork(self):
        served = self.idempotency(App())
        self.ask(served)
        self.assertIn("Forked", in_child(lambda: self.ask(served).problem))


if __name__ == "__main__":
    unittest.main()
