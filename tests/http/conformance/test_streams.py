"""Responses without a length are streamed, and stored when they end."""

import http.client
import threading

from case import BODY, HOST, PATIENCE, Answer, Case, needs, with_and_without_repeats

KINDS = [b"text/event-stream", b"application/x-ndjson", b"text/plain"]
WORDS = [b"data: %d\n\n" % number for number in range(40)]


class Streams(Case):
    def begin(self, kind, rest, server=None):
        """Returns a response of which the first word was read. The origin sends the rest once `self.goes_on` is set."""
        self.path, self.goes_on = f"{self.path}/{len(kind)}", threading.Event()
        self.addCleanup(self.goes_on.set)

        def later(goes_on):
            goes_on.wait(PATIENCE)
            yield from rest

        stream = Answer(200, [(b"content-type", kind)], WORDS[0], rest=later(self.goes_on))
        self.origin.answers(self.path, stream, Answer(201))
        connection = http.client.HTTPConnection((server or self.server()).address, timeout=PATIENCE / 2)
        self.addCleanup(connection.close)
        connection.request("POST", self.path, BODY, {"Host": HOST, "Idempotency-Key": self.key})
        response = connection.getresponse()
        self.assertEqual(response.read(len(WORDS[0])), WORDS[0])
        return connection, response

    @needs("streams")
    def test_a_stream_is_kept_when_it_ends(self):
        for kind in KINDS:
            with self.subTest(kind):
                _, response = self.begin(kind, WORDS[1:])
                self.problem(self.post(body=b"another payload"), 422, "key-reused")
                self.goes_on.set()
                self.assertEqual(response.read(), b"".join(WORDS[1:]))
                again = self.post()
                self.told(again, 200, replayed=True, body=b"".join(WORDS))
                self.assertTrue(again.header("content-type").startswith(kind.decode()))
                self.executed(1)

    @needs("streams")
    def test_a_stream_is_finished_for_a_client_that_has_left(self):
        server = self.server()
        said = server.said()
        for kind in KINDS:
            with self.subTest(kind):
                for it in self.begin(kind, WORDS[1:]):
                    it.close()
                self.goes_on.set()
                self.told(self.outcome(), 200, replayed=True, body=b"".join(WORDS))
                self.executed(1)
        self.assertNotIn("Traceback", server.said()[len(said) :])

    @needs("streams", "shared")
    def test_a_stream_is_in_progress_until_it_ends(self):
        _, response = self.begin(KINDS[0], WORDS[1:])
        self.problem(self.post(at=self.server(wait_ms=20)), 409, "in-progress")
        self.goes_on.set()
        response.read()

    @needs("streams")
    def test_truncated_event_stream_has_an_unknown_outcome(self):
        server = self.server(at_most_once=True)
        self.begin(KINDS[0], [None], server)
        self.goes_on.set()
        self.problem(self.outcome(at=server), 409, "outcome-unknown")
        self.executed(1)

    @needs("streams")
    @with_and_without_repeats
    def test_truncated_event_stream_blocks_its_key_or_is_executed_again(self):
        self.begin(KINDS[1], [None])
        self.goes_on.set()
        if not self.repeats:
            self.problem(self.outcome(), 409, "outcome-unknown")
        else:
            self.told(self.outcome(), body=b"execution 2")
