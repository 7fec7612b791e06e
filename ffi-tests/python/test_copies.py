"""Tests that a result which a caller may mutate is copied for the other callers."""

import threading
import unittest

from onceflight import NotKept, Table, dedupe
from onceflight._values import copies

from support import Thread, until_waiting


class Response:
    """Imitates Starlette's response, which middleware mutates after the view has returned."""

    __module__ = "starlette.responses"

    def __init__(self, body):
        self.body, self.raw_headers, self.background = body, [(b"a", b"1")], print
        self._headers = self.raw_headers

    @property
    def headers(self):
        self.__dict__.setdefault("_headers", self.raw_headers)
        return self._headers


class StreamingResponse(Response):
    __module__ = "elsewhere"

    def __init__(self):
        super().__init__(b"")
        self.body_iterator = iter([b"piece"])


def shared(table, make, callers=3, **options):
    """Runs one key from concurrent callers, and returns each caller's result."""

    def work():
        until_waiting(table, callers - 1)
        return make()

    threads = [Thread(table.run, "k", work, **options) for _ in range(callers)]
    return [thread.result() for thread in threads]


class Copies(unittest.TestCase):
    def test_follower_gets_a_copy_even_if_the_leader_requested_none(self):
        table = Table(completed_ttl=60)
        shared = table.run("k", lambda: {"cart": []})
        table.run("k", lambda: 0, copy=True)["cart"].append("mine")
        self.assertEqual(shared, {"cart": []})

    def test_responses_of_frameworks_are_copied(self):
        for make in (lambda: Response(b"page"), lambda: (Response(b"page"), 201)):
            with Table(completed_ttl=60) as table:
                results = [each[0] if type(each) is tuple else each for each in shared(table, make)]
                for number, response in enumerate(results):
                    response.headers.append((b"set-cookie", b"%d" % number))
                results.append(table.run("k", self.fail))
                results[3] = results[3][0] if type(results[3]) is tuple else results[3]
                self.assertEqual([len(response.raw_headers) for response in results], [2, 2, 2, 1])
                self.assertEqual({response.body for response in results}, {b"page"})
                self.assertEqual(
                    sum(response.background is print for response in results), 1, "the background task runs once"
                )

    def test_streamed_response_is_not_shared(self):
        with Table(completed_ttl=60) as table:
            first = table.run("k", StreamingResponse)
            self.assertEqual(list(first.body_iterator), [b"piece"])
            with self.assertRaisesRegex(NotKept, "streamed response; share what it is made from"):
                table.run("k", self.fail)

    def test_copy_gives_each_caller_its_own_object(self):
        with Table(completed_ttl=60) as table:
            make = dedupe(table, key=lambda: "", copy=True)(lambda: {"items": []})
            for _ in range(3):
                make()["items"].append(1)
            self.assertEqual(make(), {"items": []})
            table.run("lock", threading.Lock, copy=True)
            with self.assertRaisesRegex(NotKept, "can't be copied"):
                table.run("lock", self.fail)

    def test_ordinary_results_are_shared_without_copying(self):
        for value in (b"", "", 1, None, [], {}, (1, 2), object()):
            self.assertIsNone(copies.copier_of(value, False))


if __name__ == "__main__":
    unittest.main()
