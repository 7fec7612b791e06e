"""Tests that a generator's `wish` applies to its own requests, and never merges the writes of its consumer."""

import asyncio
import contextvars
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from itertools import count

import pytest
from httpx_library import httpx, once_httpx

from onceflight._client.blocks import current_blocks
from onceflight.client import Coalesce, Options, alone, wish

PROFILES = {"prompts": Options(reads=True, ttl=3600), "cached": Options(ttl=3600)}
READS = [{"reads": True, "ttl": 3600}, {"reads": True, "key": "prompt", "ttl": 3600}, {"profile": "prompts"}]
WRITES = [{"ttl": 3600}, {"key": "order-7", "ttl": 3600}, {"profile": "cached"}]


@pytest.fixture
def is_merged():
    """Returns a function that sends two equal POSTs, and tells whether they got the same response."""
    numbers = count()
    paths = count()
    transport = httpx.MockTransport(lambda request: httpx.Response(201, text=str(next(numbers))))

    def send_twice():
        url = f"https://api.example/{next(paths)}"
        return client.post(url).text == client.post(url).text

    with once_httpx.Client(transport=transport, coalesce=Coalesce(profiles=PROFILES)) as client:
        yield send_twice


def suspended(**options):
    """Returns a generator that has yielded inside a block."""

    def generate():
        with wish(**options):
            yield

    generator = generate()
    next(generator)
    return generator


@pytest.mark.parametrize("options", READS + WRITES)
def test_block_applies_to_the_generator_and_not_to_its_consumer(is_merged, options):
    def generate():
        with wish(**options):
            yield is_merged()
            yield is_merged()

    assert [(inside, is_merged()) for inside in generate()] == [(True, False)] * 2


@pytest.mark.parametrize("options", READS + WRITES)
def test_block_applies_to_the_async_generator_and_not_to_its_consumer(is_merged, options):
    async def generate():
        with ExitStack() as stack:
            stack.enter_context(wish(**options))
            for _ in range(2):
                await asyncio.sleep(0)
                yield is_merged()

    async def consume():
        return [(inside, is_merged()) async for inside in generate()]

    assert asyncio.run(consume()) == [(True, False)] * 2


def test_consumers_write_is_not_a_read_but_keeps_the_consumers_options():
    coalesce = Coalesce()
    with wish(wait=5):
        generator = suspended(reads=True, wait=600)
        assert coalesce.options() == Options(wait=5)
        generator.close()
    with wish(reads=True):
        generator = suspended(reads=True)
        assert coalesce.options().reads
        generator.close()


@pytest.mark.parametrize("options", READS)
def test_consumers_thread_writes_while_the_generator_is_running(is_merged, options):
    def generate():
        with wish(**options), ThreadPoolExecutor() as pool:
            consumers_context = yield
            yield pool.submit(consumers_context.run, is_merged).result()

    generator = generate()
    next(generator)
    assert generator.send(contextvars.copy_context()) is False
    generator.close()


def test_generators_thread_keeps_the_key_of_a_payment(is_merged):
    async def generate():
        with wish(key="order-7", ttl=3600):
            yield await asyncio.to_thread(is_merged)

    async def consume():
        return [inside async for inside in generate()]

    assert asyncio.run(consume()) == [True]


def test_context_manager_passes_its_block_on_unless_a_generator_yields_in_it(is_merged):
    @contextmanager
    def prompting():
        with wish(reads=True, ttl=3600):
            yield

    def generate():
        with prompting():
            yield is_merged()

    with prompting():
        assert is_merged()
    assert [(inside, is_merged()) for inside in generate()] == [(True, False)]


def test_async_context_manager_passes_its_block_to_threads(is_merged):
    @asynccontextmanager
    async def prompting():
        with wish(reads=True, ttl=3600):
            yield

    async def prompt():
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(prompting())
            return await asyncio.to_thread(is_merged)

    assert asyncio.run(prompt())


def test_fixture_can_turn_merging_off():
    coalesce = Coalesce(ttl=3600)
    generator = suspended(ttl=0, enabled=False)
    assert (coalesce.options().ttl, coalesce.options().enabled) == (0, False)
    generator.close()


def test_blocks_may_end_in_any_order():
    coalesce = Coalesce()
    generator = suspended(wait=5)
    with alone():
        generator.close()
        assert coalesce.options() == Options(enabled=False)
    assert coalesce.options() == Options()


def test_generator_may_end_in_another_context():
    generator = suspended(wait=5)
    contextvars.Context().run(list, generator)
    assert Coalesce().options() == Options()


def test_dropped_generator_is_freed():
    class Page:
        pass

    def generate(page):
        with wish(reads=True):
            yield weakref.ref(page)

    for page in generate(Page()):
        inherited = contextvars.copy_context()
        assert page() is not None
        break
    gc.collect()
    assert page() is None
    assert not inherited.run(Coalesce().options).reads


def test_task_that_restarts_itself_inherits_its_options_without_collecting_blocks():
    def start(**options):
        with wish(**options):
            return contextvars.copy_context()

    context = start(retry_for=1)
    for number in range(100):
        context = context.run(start, wait=number)
    assert context.run(Coalesce().options) == Options(retry_for=1, wait=99)
    assert len(context.run(current_blocks)) < 10
