"""Tests the HTTP clients with one hung request, and with overlapping callers that give up early."""

import asyncio
import queue
import unittest

from client_cases import PATIENCE, AsyncHttpx, Case, Httpx, Requests
from httpx_library import httpx, once_httpx
from hung_work import BRIEF, Clock, Hangs

from onceflight.client import Coalesce, wish

from support import Thread, until


class Cases(Hangs, Case):
    def send(self, client, method, timeout, **options):
        with wish(**options):
            return client.send(method, self.server.url, timeout=timeout).content

    def hang_request(self, client, method):
        thread = Thread(self.send, client, method, PATIENCE)
        self.addCleanup(thread.join, PATIENCE)
        self.addCleanup(self.server.respond)
        self.server.wait_for(1)

    def test_hung_read_is_logged(self):
        client = self.client()
        self.hang_request(client, "GET")
        self.assert_logged_once(lambda: self.send(client, "GET", BRIEF), "set within", [client.timeout_errors])
        self.assertEqual(len(self.server.received), 1)

    def test_hung_post_is_logged_and_not_sent_again(self):
        client = self.client()
        self.hang_request(client, "POST")
        self.assert_logged_once(lambda: self.send(client, "POST", BRIEF), r"reads=True\):`", [client.timeout_errors])
        self.assertEqual(len(self.server.received), 1)

    def test_hung_post_with_at_most_once_is_logged_without_advice(self):
        client = self.client(at_most_once=True)
        self.hang_request(client, "POST")
        self.assert_logged_once(lambda: self.send(client, "POST", BRIEF), r"\.py:\d+", [client.timeout_errors])
        self.assertEqual(len(self.server.received), 1)

    def assert_sent_again(self, method, limit_name, **options):
        """A follower waits throughout, which would keep the request of an ordinary POST open."""
        client = self.client(wait=PATIENCE)
        limits = (0.5, 2, 8, 32)
        for limit in limits:  # On a slow machine, a short limit may end before the request is sent.
            leader = Thread(self.send, client, method, **{"timeout": None, limit_name: limit}, **options)
            until(lambda: self.server.received or not leader.is_alive())
            if self.server.received:
                break
        follower = Thread(self.send, client, method, PATIENCE, **options)
        self.assertRaises(client.timeout_errors, leader.result)
        self.server.wait_for(2)
        for _ in range(len(limits) + 1):
            self.server.respond(200, b"page")
        self.assertEqual(follower.result(), b"page")

    def test_hung_read_is_sent_again_after_its_timeout(self):
        self.assert_sent_again("GET", "timeout")

    def test_hung_read_is_sent_again_after_within(self):
        self.assert_sent_again("GET", "within")

    def test_hung_post_that_only_reads_is_sent_again(self):
        self.assert_sent_again("POST", "timeout", reads=True)

    def start_body(self, client, **headers):
        """Starts a POST whose body arrives chunk by chunk. Returns a function that sends the next chunk."""
        chunks = queue.Queue()
        self.server.respond(200, chunks, **headers)
        self.hang_request(client, "POST")
        self.addCleanup(chunks.put, b"")
        (shared,) = self.coalesce_of(client)._shared.values()

        def send_chunk():
            until(lambda: shared.last_received_at)
            shared.last_received_at = None
            chunks.put(b"data: tea\n\n")
            until(lambda: shared.last_received_at)

        return send_chunk

    def test_hung_event_stream_is_logged(self):
        client = self.client()
        self.start_body(client, content_type="text/event-stream")()
        self.assert_logged_once(lambda: self.send(client, "POST", BRIEF), r"\.py:\d+", [client.errors])
        self.assertEqual(len(self.server.received), 1)

    def assert_counts_from_last_chunk(self, **headers):
        client, clock = self.client(), Clock(self)
        send_chunk = self.start_body(client, **headers)
        for _ in range(3):
            send_chunk()
            for seconds in (29, 0):
                self.assertRaises(client.errors, self.send, client, "POST", BRIEF)
                clock.now += seconds
        self.assertEqual(self.logged, [])
        clock.now += 2
        self.assertRaises(client.errors, self.send, client, "POST", BRIEF)
        self.assertEqual(len(self.logged), 1)

    def test_event_stream_counts_from_its_last_chunk(self):
        self.assert_counts_from_last_chunk(content_type="text/event-stream")

    def test_long_response_counts_from_its_last_chunk(self):
        self.assert_counts_from_last_chunk()


class OverHttpx(Cases, unittest.TestCase):
    kind = Httpx


class OverAsyncHttpx(Cases, unittest.TestCase):
    kind = AsyncHttpx

    def test_newest_follower_sends_a_read_after_two_leaders_are_cancelled(self):
        coalesce, senders = Coalesce(wait=PATIENCE), []

        async def hang(request):
            senders.append(asyncio.current_task().get_name())
            await asyncio.Event().wait()

        async def wait_for(condition):
            await asyncio.to_thread(until, condition)

        async def main():
            async with httpx.AsyncClient(
                transport=once_httpx.AsyncTransport(coalesce, httpx.MockTransport(hang)), timeout=PATIENCE
            ) as client:
                tasks = {}
                for waiting, name in enumerate("ABCD"):
                    tasks[name] = asyncio.create_task(client.get(self.server.url), name=name)
                    await wait_for(lambda: senders and coalesce.table.stats().waiting == waiting)
                for count in range(1, len(tasks) + 1):
                    await wait_for(lambda: len(senders) == count)
                    tasks[senders[-1]].cancel()
                await asyncio.wait(tasks.values())

        asyncio.run(main())
        self.assertEqual(senders, list("ABDC"))


class OverRequests(Cases, unittest.TestCase):
    kind = Requests


if __name__ == "__main__":
    unittest.main()
