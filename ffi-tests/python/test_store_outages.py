"""The store fails during a settlement, and then recovers. The contract has the cases that all languages share.

The garbage collector is off and the leases outlast the tests, so only the library can release a key.
"""

import asyncio
import gc
import io
import subprocess
from contextlib import suppress
from wsgiref.util import setup_testing_defaults

import pytest
from test_closed_tables import assert_freed, references_to

from onceflight import Lead, NothingHappened, NotKept, Stale, StoreFailed, Table, TooLarge, Unrecorded, dedupe
from onceflight._table.one_at_a_time import PREFIX
from onceflight.wsgi import Idempotency

from stores import LOCKER
from support import PATIENCE, Thread, python, until_waiting

OPTIONS = {"lease": 3600, "store_timeout": 1, "open_timeout": PATIENCE}

# The library stores any failed completion after a minute, so a wait must be shorter to show that it was handed over.
TIMEOUT = 45


class Store:
    """A SQLite file whose writes can be made to fail."""

    def __init__(self, path):
        self.url = f"sqlite:{path}"
        self._path = str(path)
        self._locker = None

    def fail(self):
        self._locker = python("-c", LOCKER, self._path, stdin=subprocess.PIPE)
        assert self._locker.stdout.readline() == "locked\n"

    def recover(self):
        if self._locker is not None:
            self._locker.communicate("")
            self._locker = None


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "store.db")
    gc.disable()
    yield store
    gc.enable()
    store.recover()


@pytest.fixture
def other(store):
    """A table that stands for another process."""
    with Table(store.url) as table:
        yield table


@pytest.fixture
def table(store, other):
    with Table(store.url, max_response_len=1000, **OPTIONS) as table:
        yield table


def retried(call):
    """Repeats the call, because the short store timeout can also end on a healthy store."""
    while True:
        with suppress(StoreFailed):
            return call()


def error_of_block(table, is_async, action, raised):
    """Returns the exception that leaves a locked block, which calls `action` and then raises `raised`, if any."""

    def block():
        action()
        if raised is not None:
            raise raised

    async def hold():
        try:
            async with table.aio.one_at_a_time("k"):
                block()
        except BaseException as error:
            return error

    if is_async:
        return asyncio.run(hold())
    with pytest.raises(BaseException) as caught, table.one_at_a_time("k"):
        block()
    return caught.value


@pytest.mark.parametrize("release", [Lead.cancel, Lead.decline])
def test_failed_release_is_finished_and_can_be_repeated(store, table, other, release):
    lead = retried(lambda: table.begin("k", same_thread=True))
    store.fail()
    with pytest.raises(StoreFailed):
        release(lead)
    store.recover()
    successor = other.begin("k", timeout=TIMEOUT)
    with pytest.raises(TimeoutError):  # This thread no longer leads, so its wait is no deadlock.
        retried(lambda: table.begin("k", timeout=0.2))
    retried(lambda: release(lead))
    assert lead.settled
    successor.complete()


def test_oversized_result_is_not_recomputed(store, table, other):
    with pytest.raises(TooLarge), table.begin("k") as lead:
        store.fail()
        lead.complete(bytes(2000))
    store.recover()
    with pytest.raises(NotKept):
        other.begin("k", timeout=TIMEOUT)


@pytest.mark.parametrize(
    ("is_async", "raised"),
    [(False, SystemExit), (False, LookupError), (True, None), (True, asyncio.CancelledError)],
)
def test_lock_is_released_and_its_holder_keeps_its_exception(store, table, other, is_async, raised):
    error = error_of_block(table, is_async, store.fail, raised)
    assert type(error) is (raised or StoreFailed)
    store.recover()
    with other.one_at_a_time("k", timeout=TIMEOUT):
        pass


def test_lock_passes_to_a_waiting_thread(store, table):
    waiters = []

    def enter():
        with table.one_at_a_time("k", timeout=TIMEOUT) as lead:
            return lead

    def fail_with_a_waiter():
        waiters.append(Thread(retried, enter))
        until_waiting(table, 1)
        store.fail()

    error = error_of_block(table, True, fail_with_a_waiter, None)
    assert type(error) is StoreFailed
    store.recover()
    assert isinstance(waiters[0].result(), Lead)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("raised", "expected"), [(None, Stale), (LookupError, Stale), (KeyboardInterrupt, KeyboardInterrupt)]
)
def test_lost_lock_is_reported_unless_its_holder_is_interrupted(other, is_async, raised, expected):
    assert type(error_of_block(other, is_async, lambda: other.evict(PREFIX + b"k"), raised)) is expected


@pytest.mark.parametrize("is_async", [False, True])
def test_failed_renew_keeps_the_old_result_and_releases_its_guard(store, table, other, is_async):
    def load(value):
        if value == "dropped":
            store.fail()
        return value

    async def load_async(value):
        return load(value)

    options = {"key": lambda value: "k", "scope": "rates", "timeout": TIMEOUT}
    here = dedupe(table, **options)(load_async if is_async else load)
    elsewhere = dedupe(other, **options)(load)
    elsewhere("old")
    with pytest.raises(StoreFailed) as caught:
        asyncio.run(here.renew("dropped")) if is_async else here.renew("dropped")
    store.recover()
    assert elsewhere("repeated") == "old"
    assert elsewhere.renew("new") == "new"
    del caught  # Its traceback has kept the guard alive until now.


@pytest.mark.parametrize("batch", [None, ["k"], ["k", "other"]])
def test_cancelled_task_ends_and_its_result_is_stored(store, table, other, batch):
    async def work(*_):
        store.fail()
        asyncio.current_task().cancel()
        return ["sent"] * len(batch) if batch else "sent"

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(table.aio.run_many(batch, work) if batch else table.aio.run("k", work))
    store.recover()
    assert other.run("k", lambda: "repeated", timeout=TIMEOUT) == "sent"


def test_results_of_a_batch_are_stored(store, table, other):
    def work(keys):
        store.fail()
        return keys

    errors = table.run_many(["a", "b"], work, return_exceptions=True)
    assert [type(error) for error in errors] == [Unrecorded, Unrecorded]
    store.recover()
    assert other.run_many(["a", "b"], lambda keys: ["repeated"] * len(keys), timeout=TIMEOUT) == ["a", "b"]


def lose_save_and_close(store, closes_during_work):
    """Returns weak references to a closed table that has an unrecorded result."""

    def work():
        store.fail()
        if closes_during_work:
            table.close()
        return "sent"

    table = Table(store.url, completed_ttl=3600, **OPTIONS)
    with pytest.raises(Unrecorded):
        retried(lambda: table.run("k", work))
    if not closes_during_work:
        table.close()
    return references_to(table)


@pytest.mark.parametrize("closes_during_work", [False, True])
def test_closed_table_stores_its_result_and_is_then_freed(store, other, closes_during_work):
    references = lose_save_and_close(store, closes_during_work)
    gc.collect()
    store.recover()
    assert other.run("k", lambda: "repeated", timeout=TIMEOUT) == "sent"
    assert_freed(references)


def test_declined_request_is_executed_on_retry(store, other):
    def decline(environ, start_response):
        store.fail()
        raise NothingHappened("the bank is unreachable")

    def accept(environ, start_response):
        start_response("201 Created", [])
        return [b"paid"]

    def post(app):
        environ = {"REQUEST_METHOD": "POST", "HTTP_IDEMPOTENCY_KEY": "order-7", "wsgi.input": io.BytesIO()}
        setup_testing_defaults(environ)
        statuses = []
        list(app(environ, lambda status, *_: statuses.append(int(status[:3]))))
        return statuses[0]

    options = {"principal": lambda _: "ann", "at_most_once": True, "wait": TIMEOUT}
    first = Idempotency(decline, store.url, **options, **OPTIONS)
    second = Idempotency(accept, store.url, **options)
    with first.table, second.table:
        assert post(first) == 503
        store.recover()
        assert post(second) == 201
