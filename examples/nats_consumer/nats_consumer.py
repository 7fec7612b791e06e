"""Handles each message of a JetStream stream once. README.md has the broker's settings."""

import asyncio
import json
import logging
from functools import partial
from typing import Any

import nats
from nats.aio.msg import Msg

from onceflight import Table, Timeout, no_result

SERVICE = "billing"
RETRY_DELAY = 10
# On several machines, use a URL such as postgres://USER:PASSWORD@HOST/DATABASE.
table = Table("sqlite:messages.db", scope=SERVICE, completed_ttl=14 * 24 * 3600)


async def handle(message: dict[str, Any]) -> None:
    print("handling", message["type"])


async def consume(delivery: Msg) -> None:
    try:
        message = json.loads(delivery.data)
        if message.get("id") in (None, ""):  # All such messages would count as duplicates of the first.
            raise ValueError("the message has no ID; let its producer set one")
        await table.aio.run(("message", message["id"]), partial(handle, message), timeout=0, serializer=no_result)
    except Timeout:  # Another consumer has the key, and may still fail.
        await delivery.nak(delay=RETRY_DELAY)
    except Exception:
        logging.exception("retrying message %s of the stream", delivery.metadata.sequence.stream)
        await delivery.nak(delay=RETRY_DELAY)
    else:
        await delivery.ack()


async def main() -> None:
    connection = await nats.connect("nats://127.0.0.1:4222", max_reconnect_attempts=-1)  # The default gives up.
    subscription = await connection.jetstream().pull_subscribe("orders", durable=SERVICE)
    while True:
        try:
            deliveries = await subscription.fetch()
        except asyncio.TimeoutError:  # No message has arrived.
            continue
        for delivery in deliveries:
            await consume(delivery)


if __name__ == "__main__":
    asyncio.run(main())
