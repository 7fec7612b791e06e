"""Tests the programs of docs/stores/messages.md and examples/nats_consumer with a private NATS JetStream server."""

import asyncio
import json
import os
import signal

import pytest
from recipe_programs import BURST_KEYS, SHORT_LEASE, RecipeTest, free_port, poll
from recipe_text import block_of, edited, example

from support import PATIENCE

pytestmark = pytest.mark.nightly

ACK_WAIT = 1
ASYNC_HANDLER = """
async def handle(message):
    return await asyncio.to_thread(work, message["id"])
"""
# By default, nats-py closes its connection after 60 attempts to reconnect.
LONG_OUTAGE_ATTEMPTS = 70
QUICK_RECONNECTS = """
async def record_error(error):
    work.record("failed", "connection")

nats.connect = partial(nats.connect, reconnect_time_wait=0.01, error_cb=record_error)
"""
# The guide leaves this part of its first program to the reader.
BLOCKING_CLIENT = """
import asyncio, json, nats

def handle(message):
    return work(message["id"])

async def main():
    connection = await nats.connect(BROKER_URL)
    subscription = await connection.jetstream().pull_subscribe("orders", durable="billing")
    loop = asyncio.get_running_loop()
    while True:
        for delivery in await subscription.fetch(timeout=3600):
            acknowledge = lambda: asyncio.run_coroutine_threadsafe(delivery.ack(), loop).result()
            await asyncio.to_thread(consume, json.loads(delivery.data), acknowledge)
"""


class Consumers:
    def setUp(self):
        import nats  # Only the nightly suites install this package.

        super().setUp()
        self.port = free_port()
        self.url = f"nats://127.0.0.1:{self.port}"
        self.server = self.start_server(self.port)
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        self.call = loop.run_until_complete
        connection = self.call(nats.connect(self.url))
        self.addCleanup(self.call, connection.close())
        self.broker = connection.jetstream(timeout=PATIENCE)
        self.call(self.broker.add_stream(name="orders", subjects=["orders"]))

    def start_server(self, port):
        command = ["nats-server", "--jetstream", "--store_dir", ".", "--addr", "127.0.0.1", "--port", port]
        return self.spawn(command).wait_for_port(port)

    def serve(self, service="billing", consumers=2, lease=None):
        self.call(self.broker.add_consumer("orders", durable_name=service, ack_wait=ACK_WAIT))
        self.install(service, self.configured(self.program(), service, lease))
        for _ in range(consumers):
            self.python("-c", f"import asyncio, {service}; asyncio.run({service}.main())")

    def publish(self, *names):
        for name in names:
            self.call(self.broker.publish("orders", json.dumps({"id": name}).encode()))

    def state(self, service="billing"):
        return self.call(self.broker.consumer_info("orders", service))

    def until_acknowledged(self, service="billing"):
        def is_idle():
            state = self.state(service)
            return state.num_pending == state.num_ack_pending == 0 < state.delivered.consumer_seq

        poll(is_idle, "the last acknowledgement")

    def until_delivered(self, count):
        poll(lambda: self.state().delivered.consumer_seq >= count, f"delivery {count}")

    def test_each_service_handles_a_burst_with_duplicates_once(self):
        self.publish(*sorted(2 * BURST_KEYS))
        for count, service in enumerate(("billing", "shipping"), start=1):
            self.serve(service)
            self.until_acknowledged(service)
            for name in BURST_KEYS:
                self.assert_runs(name, began=count, done=count)

    def test_handler_that_fails_after_the_brokers_deadline_is_retried(self):
        self.work.hold("slow")
        self.work.fail_once("slow")
        self.publish("slow")
        self.serve()
        self.until_recorded("began", "slow")
        self.until_delivered(2)
        self.work.release("slow")
        self.until_acknowledged()
        self.assert_runs("slow", began=2)

    def test_message_of_a_killed_consumer_is_handled(self):
        self.work.hold("lost")
        self.publish("lost")
        self.serve(lease=SHORT_LEASE)
        os.kill(self.until_recorded("began", "lost"), signal.SIGKILL)
        self.work.release("lost")
        self.until_acknowledged()
        self.assert_runs("lost", began=2)

    def test_consumer_outlasts_a_long_outage_of_the_store(self):
        self.start_store("redis")
        self.publish("before")
        self.serve(consumers=1)
        self.until_acknowledged()
        with self.long_outage():
            self.publish("during", "before")
        self.until_acknowledged()
        for name in ("before", "during"):
            self.assert_runs(name)


class BlockingConsumers(Consumers, RecipeTest):
    def program(self):
        return block_of("stores/messages.md", "python") + edited(BLOCKING_CLIENT, {"BROKER_URL": repr(self.url)})


class AsyncConsumers(Consumers, RecipeTest):
    def program(self):
        replacements = {"nats://127.0.0.1:4222": self.url, "RETRY_DELAY = 10": "RETRY_DELAY = 0.5"}
        return edited(example("nats_consumer/nats_consumer.py"), replacements) + ASYNC_HANDLER + QUICK_RECONNECTS

    def test_consumer_outlasts_a_long_outage_of_the_broker(self):
        self.work.hold("first")
        self.publish("first", "second")
        self.serve(consumers=1)
        self.until_recorded("began", "first")
        self.server.process.terminate()
        self.server.finish()
        self.work.release("first")
        self.until_recorded("failed", "connection", LONG_OUTAGE_ATTEMPTS)
        self.start_server(self.port)
        self.until_recorded("done", "second")
        self.assert_runs("first")

    def test_handler_that_outlasts_its_lease_occupies_one_consumer(self):
        self.work.hold("slow")
        self.publish("slow")
        self.serve(lease=SHORT_LEASE)
        self.until_recorded("began", "slow")
        self.until_delivered(3 * SHORT_LEASE)  # The broker redelivers at most twice per second.
        self.publish("quick")
        self.until_recorded("done", "quick")
        self.work.release("slow")
        self.until_acknowledged()
        self.assert_runs("slow")

    def test_message_without_an_id_stays_in_the_stream(self):
        self.publish("")
        self.publish("quick")
        self.serve(consumers=1)
        self.until_recorded("done", "quick")
        self.assert_runs("", began=0, done=0)
        self.until_delivered(4)

    def test_malformed_message_stays_in_the_stream_and_stops_no_consumer(self):
        self.call(self.broker.publish("orders", b"not JSON"))
        self.publish("quick")
        self.serve(consumers=1)
        self.until_recorded("done", "quick")
        self.until_delivered(4)
        self.call(self.broker.delete_msg("orders", 1))
        self.until_acknowledged()
