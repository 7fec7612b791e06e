"""Checks how each response in answers.json settles its key.

| the key | the next request with it |
|-|-|
| replayed | gets this response again |
| free | is executed as a first attempt, with any payload |
| unknown | gets 409, or is executed as another attempt with `repeats`. Another payload is rejected |

A row without a request uses the default at the top of the file. Each character of a response body is one byte.
"""

import json
from pathlib import Path
from urllib.parse import urlsplit

from case import Answer, Case, needs, with_and_without_repeats

FILE = json.loads(Path(__file__).with_name("answers.json").read_text())


def one_of_each_kind():
    """Selects rows that differ in what a server must pass to the library: request, headers, body or trailers."""
    kinds = {}
    for row in FILE["answers"]:
        answer, request = row["answer"], row.get("request", FILE["request"])
        headers = [(name, name == "Location" and value) for name, value in answer["headers"].items()]
        parts = [request["url"], request["type"], headers, bool(answer["body"]), "trailers" in answer]
        # The first row of a call is a success, which even a server that passed nothing would replay.
        if row["key"] != "replayed" or "request" not in row:
            kinds.setdefault(repr([parts, "request" in row or row["key"]]), row)
    return list(kinds.values())


class Answers(Case):
    @with_and_without_repeats
    def test_what_becomes_of_the_key(self):
        self.each(self.rows_of_unknown_outcomes() if self.repeats else self.rows(), self.server())

    @needs("at_most_once")
    def test_what_becomes_of_the_key_at_most_once(self):
        self.each(self.rows_of_unknown_outcomes(), self.server(at_most_once=True))

    @needs("trailers")
    def test_what_becomes_of_the_key_after_trailers(self):
        rows = self.rows(with_trailers=True)
        self.each(rows, self.server())
        self.key += "-at-most-once"
        self.each(rows, self.server(at_most_once=True))

    def rows_of_unknown_outcomes(self):
        """The options affect only unknown outcomes, so one row of each other outcome is enough."""
        rows = self.rows()
        others = [next(row for row in rows if row["key"] == key) for key in ("replayed", "free")]
        return others + [row for row in rows if row["key"] == "unknown"]

    def rows(self, with_trailers=False):
        rows = one_of_each_kind() if self.world.is_brief else FILE["answers"]
        return [row for row in rows if ("trailers" in row["answer"]) == with_trailers]

    def each(self, rows, server):
        for number, row in enumerate(rows):
            with self.subTest(row["why"]):
                self.becomes(row, f"{self.key}-{number}", server)

    def becomes(self, row, key, server):
        request, answer = row.get("request", FILE["request"]), row["answer"]
        url = urlsplit(request["url"])
        headers = [("Host", url.netloc), ("X-Forwarded-Proto", url.scheme), ("Content-Type", request["type"])]
        fields = [(name.encode(), value.encode()) for name, value in answer["headers"].items()]
        trailers = [(name.encode(), value.encode()) for name, value in answer.get("trailers", {}).items()]
        says = Answer(answer["status"], fields, answer["body"].encode("latin-1"), trailers=trailers)
        self.origin.begins_anew(url.path, says, Answer(201))

        def post(query=""):
            body = request["body"].encode()
            return self.post(url.path + query, key=key, body=body, headers=list(headers), at=server)

        first = post()
        self.told(first, answer["status"], body=says.body)
        self.assertEqual(first.header("onceflight-keep"), "")
        if row["key"] == "replayed":
            self.replays(post(), first)
            self.refused(post("?another=payload"), 422, "key-reused")
            self.executed(1, url.path)
        elif row["key"] == "free":
            second = post("?another=payload")
            self.told(second, body=b"execution 2")
            self.replays(post("?another=payload"), second)
            self.attempts(url.path, 1, 1)
        else:
            self.refused(post("?another=payload"), 422, "key-reused")
            if not self.repeats:
                self.refused(post(), 409, "outcome-unknown")
                self.executed(1, url.path)
            else:
                self.told(post(), body=b"execution 2")
                self.attempts(url.path, 1, 2)

    def refused(self, reply, status, kind):
        """A gRPC client gets a gRPC status instead of a problem document."""
        if reply.header("grpc-status"):
            self.assertEqual((reply.status, reply.header("grpc-status")), (200, "9"), reply)  # FAILED_PRECONDITION
        else:
            self.problem(reply, status, kind)
