"""Compares each SDK, set up as in the manual, with the plain SDK. run.py runs each in an environment of its own."""

import asyncio
import json
import os
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from importlib import import_module
from unittest import mock

import manual
from mock_api import NO_REPLY, PATIENCE, MockApi, Reply

from onceflight.client import wish

CALLERS = 8
ATTEMPTS = 3  # Each SDK retries twice.
SHORT_TIMEOUT = 2
API_KEY = "test-key"
UNAVAILABLE = Reply(503, ['{"error": {"message": "unavailable"}}'])
EVENTS = {"content-type": "text/event-stream"}
PROMPT = {"model": "model", "max_tokens": 10, "messages": [{"role": "user", "content": "Name a tea."}]}
VOLATILE_HEADERS = ("idempotency-key", "x-stripe-client-telemetry")


def comparable(request):
    headers = {name: "" if name in VOLATILE_HEADERS else value for name, value in request.headers.items()}
    return request._replace(headers=headers)


class Sdk:
    """A subclass creates the clients `plain` and `ours`, and makes calls with them."""

    maxDiff = None
    success = Reply(200, ['{"id": "sencha"}'])

    def setUp(self):
        self.api = MockApi()
        self.addCleanup(self.api.close)
        self.sdk = import_module(self.package)

    def run_manual(self):
        variables = {}
        exec(manual.program(f"{self.package}_client.py"), variables)
        return variables

    def compare(self, call, *replies, requests):
        """Checks that both clients send the same requests and have the same outcome, and returns that outcome."""
        seen = []
        for client in self.plain, self.ours:
            self.api.reply_with(*replies)
            try:
                outcome = call(client)
            except Exception as error:
                outcome = type(error)
            self.assertEqual(len(self.api.requests), requests, outcome)
            seen.append((outcome, [comparable(request) for request in self.api.requests]))
        self.assertEqual(*seen)
        return outcome

    def assert_coalesced(self, call, reply):
        self.api.reply_with(reply)
        expected = call(self.plain)
        with ThreadPoolExecutor(CALLERS) as pool:
            pool.submit(call, self.ours).result()  # An SDK may add headers on a thread that has made a call before.
            self.api.reply_with(reply)
            self.api.may_reply.clear()
            callers = [pool.submit(call, self.ours) for _ in range(CALLERS)]
            deadline = time.monotonic() + PATIENCE
            while self.coalesce.table.stats().waiting + len(self.api.requests) < CALLERS:
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.01)
            self.api.may_reply.set()
        self.assertEqual([caller.result() for caller in callers], [expected] * CALLERS)
        self.assertEqual(len(self.api.requests), 1)

    def test_consecutive_calls(self):
        results = self.compare(lambda client: [self.call(client) for _ in range(2)], self.success, requests=2)
        self.assertEqual(results, [{"id": "sencha"}] * 2)

    def test_retry(self):
        self.assertEqual(self.compare(self.call, UNAVAILABLE, self.success, requests=2), {"id": "sencha"})

    def test_outage(self):
        self.assertTrue(issubclass(self.compare(self.call, UNAVAILABLE, requests=ATTEMPTS), self.sdk.APIError))

    def test_redirect(self):
        redirect = Reply(307, [], {"location": f"{self.api.url}/moved"})
        self.assertEqual(self.compare(self.call, redirect, self.success, requests=2), {"id": "sencha"})

    def test_timeout(self):
        error = self.compare(lambda client: self.call(self.with_short_timeout(client)), NO_REPLY, requests=ATTEMPTS)
        self.assertTrue(issubclass(error, self.sdk.APIConnectionError))


class LanguageModel(Sdk):
    variable = "client"

    def setUp(self):
        super().setUp()
        prefix = self.package.upper()
        with mock.patch.dict(os.environ, {f"{prefix}_BASE_URL": self.api.url, f"{prefix}_API_KEY": API_KEY}):
            self.ours = self.run_manual()[self.variable]
        self.assertEqual(str(self.ours.base_url).rstrip("/"), self.api.url)
        self.plain = type(self.ours)(base_url=self.api.url, api_key=API_KEY)
        self.coalesce = self.ours._client.coalesce
        self.addCleanup(lambda: [self.finish(client.close()) for client in (self.plain, self.ours)])

    def assert_coalesced(self, call, reply):
        def read(client):
            with wish(reads=True, wait=600):
                return call(client)

        super().assert_coalesced(read, reply)

    def finish(self, result):
        return result

    def iterate(self, stream):
        return stream

    def with_short_timeout(self, client):
        return client.with_options(timeout=SHORT_TIMEOUT)

    def call(self, client):
        return self.finish(self.endpoint(client).create(**PROMPT)).to_dict()

    def stream(self, client):
        for event in self.iterate(self.finish(self.endpoint(client).create(**PROMPT, stream=True))):
            yield event.to_dict()

    def leave_two_streams(self, client):
        """Returns the first events of two consecutive streams, which one caller opens and does not close."""
        return [next(self.stream(client)) for _ in range(2)]

    def test_events_are_delivered_as_they_arrive(self):
        has_arrived = threading.Event()

        def read(client):
            has_arrived.clear()
            events = self.stream(client)
            first = next(events)
            has_arrived.set()
            return [first, *events]

        reply = Reply(200, [self.event("Sen"), has_arrived, self.event("cha"), self.last_event], EVENTS)
        self.assertRegex(str(self.compare(read, reply, requests=1)), "'Sen'.*'cha'")

    def test_abandoned_stream_is_not_replayed(self):
        replies = [Reply(200, [self.event(tea), self.last_event], EVENTS) for tea in ("Sencha", "Assam")]
        events = self.compare(self.leave_two_streams, *replies, requests=2)
        self.assertRegex(str(events), "'Sencha'.*'Assam'")

    def test_equal_calls_cause_one_request(self):
        self.assert_coalesced(self.call, self.success)

    def test_equal_streams_cause_one_request(self):
        reply = Reply(200, [self.event("Sencha"), self.last_event], EVENTS)
        self.assert_coalesced(lambda client: list(self.stream(client)), reply)


class Async:
    """Runs the async client on a background event loop, so that the same tests apply."""

    variable = "async_client"

    def setUp(self):
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        super().setUp()

    def finish(self, result):
        return asyncio.run_coroutine_threadsafe(result, self.loop).result()

    def iterate(self, stream):
        async def next_event():
            with suppress(StopAsyncIteration):
                return await stream.__anext__()

        return iter(lambda: self.finish(next_event()), None)

    def leave_two_streams(self, client):
        async def first_event():
            async for event in await self.endpoint(client).create(**PROMPT, stream=True):
                return event.to_dict()

        async def caller():
            return [await first_event() for _ in range(2)]

        return self.finish(caller())


class OpenAI(LanguageModel, unittest.TestCase):
    package = "openai"
    last_event = "data: [DONE]\n\n"

    def endpoint(self, client):
        return client.chat.completions

    def event(self, text):
        return f"data: {json.dumps({'choices': [{'index': 0, 'delta': {'content': text}}]})}\n\n"


class AsyncOpenAI(Async, OpenAI):
    pass


class Anthropic(LanguageModel, unittest.TestCase):
    package = "anthropic"
    last_event = 'event: message_stop\ndata: {"type": "message_stop"}\n\n'

    def endpoint(self, client):
        return client.messages

    def event(self, text):
        data = {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": text}}
        return f"event: content_block_delta\ndata: {json.dumps(data)}\n\n"


class AsyncAnthropic(Async, Anthropic):
    pass


class Stripe(Sdk, unittest.TestCase):
    package = "stripe"

    def setUp(self):
        super().setUp()
        addresses = dict.fromkeys(("api", "connect", "files", "meter_events"), self.api.url)
        new_client = partial(self.sdk.StripeClient, base_addresses=addresses)
        with (
            mock.patch.object(self.sdk, "StripeClient", new_client),
            mock.patch.dict(os.environ, STRIPE_API_KEY=API_KEY),
        ):
            variables = self.run_manual()
        self.ours = variables["client"]
        self.coalesce = variables["coalesce"]
        self.plain = new_client(API_KEY, max_network_retries=ATTEMPTS - 1)

    def with_short_timeout(self, client):
        client._requestor._client._timeout = SHORT_TIMEOUT  # The SDK has no timeout for a single call.
        return client

    def call(self, client, **options):
        return client.v1.payment_intents.create({"amount": 100, "currency": "eur"}, options=options).to_dict()

    def test_streamed_download(self):
        reply = Reply(200, ["%PDF", "-1.7"], {"content-type": "application/pdf"})
        body = self.compare(lambda client: client.v1.quotes.pdf("quote").io.read(), reply, requests=1)
        self.assertEqual(body, b"%PDF-1.7")

    def test_equal_reads_cause_one_request(self):
        self.assert_coalesced(lambda client: client.v1.customers.retrieve("ada").to_dict(), self.success)

    def test_payments_with_the_same_key_cause_one_request(self):
        self.assert_coalesced(partial(self.call, idempotency_key="order-7/payment"), self.success)


if __name__ == "__main__":
    unittest.main()
