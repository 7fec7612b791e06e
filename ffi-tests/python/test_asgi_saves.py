"""The ASGI middleware saves as many responses at a time as its table claims keys."""

import asyncio
import threading
from unittest import mock

import test_asgi

from onceflight._http_middleware import LeadKeeper

from stores import PATIENCE

CONCURRENT_CLAIMS = 16


class Saves(test_asgi.Case):
    def test_saves_keep_up_with_claims(self):
        all_saving = threading.Barrier(CONCURRENT_CLAIMS, timeout=PATIENCE)
        settle = LeadKeeper.settle

        def settle_together(*arguments, **options):
            all_saving.wait()
            return settle(*arguments, **options)

        async def send_orders():
            served = self.idempotency(test_asgi.App())
            orders = [self.ask(served, key=f"order-{number}") for number in range(CONCURRENT_CLAIMS)]
            return [reply.code for reply in await asyncio.gather(*orders)]

        with mock.patch.object(LeadKeeper, "settle", settle_together):
            assert asyncio.run(send_orders()) == [201] * CONCURRENT_CLAIMS
