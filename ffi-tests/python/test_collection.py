"""The garbage collector finalizes the objects of a cycle once, and in any order. No other caller may be affected."""

import asyncio
import gc
import random

import pytest

from onceflight import Lead, Table, dedupe

from support import PATIENCE

SEEDS = range(20)
OPERATIONS = 150
TTL = 3600


@pytest.fixture(autouse=True)
def manual_collection():
    """Makes the moments of collection reproducible. Freezing the existing objects makes each collection quick."""
    gc.disable()
    gc.freeze()
    yield
    gc.collect()
    gc.unfreeze()
    gc.enable()


class Cycle:
    """Holds an object until the next collection, and then calls `finalize`."""

    def __init__(self, held=None, finalize=lambda: None):
        self.held = held
        self.finalize = finalize
        self.itself = self

    def __del__(self):
        self.finalize()


def assert_dropped_lead_is_abandoned(table, key):
    for _ in range(2):
        assert type(table.begin(key, timeout=0)) is Lead


def test_a_dropped_lead_is_abandoned_after_a_response_was_collected():
    table = Table(completed_ttl=TTL)
    table.begin("cached").complete()
    Cycle(table.begin("cached"))
    gc.collect()
    assert_dropped_lead_is_abandoned(table, "other")


def test_a_lead_that_begins_during_a_collection_survives_it():
    table = Table()
    leads = []

    def job():
        try:
            with table.begin("collected"):
                yield
        finally:
            leads.append(table.begin("other"))

    next(Cycle(job()).held)
    gc.collect()
    leads.pop().complete()


def test_a_table_does_not_adopt_a_queue_that_is_being_collected():
    loop = asyncio.new_event_loop()
    table = Table()

    def use(table):
        loop.run_until_complete(table.aio.run("first", lambda: asyncio.sleep(0)))

    async def share():
        return await asyncio.gather(*(table.aio.run("k", lambda: asyncio.sleep(0, "value")) for _ in range(2)))

    use(Cycle(Table(), finalize=lambda: use(table)).held)
    gc.collect()
    assert loop.run_until_complete(asyncio.wait_for(share(), PATIENCE)) == ["value", "value"]
    loop.close()


class Program:
    """Each operation gets a new key. Finalizers begin leads too, as other threads would during a collection."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.table = Table(completed_ttl=TTL)
        self.leads = []
        self.responses = []

    def keep_lead(self, key):
        self.leads.append(self.table.begin(f"{key}, kept", timeout=0))

    def keep_response(self, key):
        self.responses.append((key, self.response(key)))

    def response(self, key):
        self.table.begin(key).complete(key.encode())
        return self.table.begin(key)

    def check_kept(self, _):
        while self.leads:
            self.leads.pop().complete()
        for key, response in self.responses:
            assert response.data == key.encode()
        self.responses.clear()

    def drop_lead(self, key):
        assert_dropped_lead_is_abandoned(self.table, key)

    def lose_lead(self, key):
        Cycle(self.table.begin(key), finalize=lambda: self.keep_lead(key))

    def lose_response(self, key):
        Cycle(self.response(key), finalize=lambda: self.keep_lead(key))

    def lose_generator(self, key):
        def generate():
            try:
                with self.table.begin(key):
                    yield
            finally:
                self.keep_lead(key)

        next(Cycle(generate()).held)

    def lose_deduplicated_generator(self, key):
        @dedupe(self.table, key=lambda: key, background=False)
        def generate():
            yield from range(3)

        next(Cycle(generate()).held)

    def lose_task(self, key):
        async def hang():
            loop.stop()
            await loop.create_future()

        async def job():
            try:
                await self.table.aio.run(key, hang)
            finally:
                self.keep_lead(key)

        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda *_: None)
        loop.create_task(job())
        loop.run_forever()
        loop.close()
        # The table refers to the task until the key has another leader.
        self.table.forget(key)
        self.table.run(key, lambda: None)

    def collect(self, _):
        gc.collect(self.random.randrange(3))

    def run(self):
        operations = [
            self.keep_lead,
            self.keep_response,
            self.check_kept,
            self.drop_lead,
            self.lose_lead,
            self.lose_response,
            self.lose_generator,
            self.lose_deduplicated_generator,
            self.lose_task,
            self.collect,
        ]
        for number in range(OPERATIONS):
            self.random.choice(operations)(f"key {number}")


@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("seed", SEEDS)
def test_random_collections_neither_keep_nor_end_a_lead(seed):
    program = Program(seed)
    program.run()
    gc.collect()
    program.check_kept(None)
    assert program.table._core.leading == {}
