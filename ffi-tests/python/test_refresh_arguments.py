"""Tests that background work never caches a result under the key of other arguments, and what its logs disclose."""

import asyncio
import dataclasses
import gc
import threading
import unittest
import weakref
from datetime import datetime

from test_refresh import ALWAYS_STALE, IN_BACKGROUND
from test_stale import LONG, InMemory, Query, wait_for_refreshes

from onceflight import Table, WouldDeadlock, dedupe
from onceflight._common import loops

from stores import Sqlite
from support import PATIENCE, Thread, until, until_waiting

MISSING = object()


@dataclasses.dataclass
class Client:
    """A value that has a key, but cannot be copied."""

    name: str
    lock: object = dataclasses.field(default_factory=threading.Lock, compare=False)


@dataclasses.dataclass
class Tenant:
    name: str
    log: list = dataclasses.field(default_factory=list, compare=False)


@dataclasses.dataclass
class Account:
    name: str
    token: object = dataclasses.field(compare=False)


@dataclasses.dataclass(frozen=True)
class FrozenAccount:
    name: str
    token: object = dataclasses.field(compare=False)


class Chat:
    """Answers the last message. Each call but the first reads its argument only after ``proceed`` is set."""

    def __init__(self):
        self.calls = 0
        self.started = threading.Event()
        self.proceed = threading.Event()

    def __call__(self, messages):
        self.calls += 1
        if self.calls > 1:
            self.started.set()
            assert self.proceed.wait(PATIENCE)
        return f"{self.calls}: {messages[-1]}"

    def change_during_refresh(self, ask):
        """Returns the first answer, the stale one, and the one that is cached after the refresh."""
        messages = ["hello"]
        answers = [ask(["hello"]), ask(messages)]
        assert self.started.wait(PATIENCE)
        messages.append("private")
        self.proceed.set()
        wait_for_refreshes()
        answers.append(ask(["hello"]))
        wait_for_refreshes()
        return answers


class Cases:
    def decorate(self, fn, **options):
        return dedupe(self.table(), scope=self.key(), **ALWAYS_STALE, **options)(fn)

    def test_refresh_with_the_default_key_gets_copies(self):
        chat = Chat()
        self.assertEqual(chat.change_during_refresh(self.decorate(chat)), ["1: hello", "1: hello", "2: hello"])

    def test_refresh_of_a_generator_gets_copies(self):
        chat = Chat()
        stream = self.decorate(lambda messages: (yield chat(messages)))
        answers = chat.change_during_refresh(lambda messages: "".join(stream(messages)))
        self.assertEqual(answers, ["1: hello", "1: hello", "2: hello"])

    def test_refresh_is_discarded_if_its_key_or_fingerprint_has_changed(self):
        for options in ({"key": tuple}, {"key": lambda messages: "chat", "fingerprint": tuple}):
            chat = Chat()
            ask = self.decorate(chat, background=True, **options)
            with self.subTest(options), self.assertLogs("onceflight") as log:
                self.assertEqual(chat.change_during_refresh(ask), ["1: hello"] * 3)
            self.assertIn("background=True", str(log.output))

    def test_follower_of_a_discarded_refresh_runs_the_function_itself(self):
        table, chat, messages = self.table(), Chat(), ["hello"]
        options = {"key": tuple, "scope": self.key(), "ttl": 0.001}
        ask = dedupe(table, stale_for=LONG, background=True, **options)(chat)
        until(lambda: ask(messages) and chat.started.is_set(), "a refresh")
        follower = Thread(dedupe(table, **options)(chat), ["hello"])
        until_waiting(table, 1)
        messages.append("private")
        with self.assertLogs("onceflight"):
            chat.proceed.set()
            self.assertEqual(follower.result(), "3: hello")
            wait_for_refreshes()

    def test_task_does_not_refresh_with_changed_arguments(self):
        async def main(options):
            seen = []

            async def chat(messages):
                seen.append(list(messages))
                return messages[-1]

            ask, messages = self.decorate(chat, **options), ["hello"]
            await ask(["hello"])
            await ask(messages)
            messages.append("private")
            await asyncio.wait(set(loops.tasks))
            return seen

        self.assertEqual(asyncio.run(main({})), [["hello"], ["hello"]])
        with self.assertLogs("onceflight"):
            self.assertEqual(asyncio.run(main({"key": tuple, "background": True})), [["hello"]])

    def test_refresh_runs_in_the_foreground_if_copying_fails(self):
        threads = []
        load = self.decorate(lambda client: threads.append(threading.get_ident()) or len(threads))
        self.assertEqual([load(Client("a")), load(Client("a"))], [1, 2])
        self.assertEqual(set(threads), {threading.get_ident()})

    def test_caller_sees_what_a_refresh_writes_to_a_field_that_the_key_ignores(self):
        def rotate(*, accounts):
            accounts["assigned"].token += 1

        def append(accounts):
            accounts[0].token.append("used")

        account, frozen = Account("ada", 0), FrozenAccount("ada", [])
        rotate, append = self.decorate(rotate), self.decorate(append)
        for _ in range(3):
            rotate(accounts={"assigned": account})
            append([frozen])
            wait_for_refreshes()
        self.assertEqual(account.token, 3)
        self.assertEqual(frozen.token, ["used"] * 3)

    def test_immutable_field_that_the_key_ignores_allows_a_background_refresh(self):
        threads = []
        load = self.decorate(lambda account: threads.append(threading.current_thread().name))
        for token in ("first", "second", datetime(2026, 1, 1)):
            load(FrozenAccount("ada", token))
            wait_for_refreshes()
        self.assertEqual(threads[1:], ["onceflight-renew"] * 2)

    def test_refresh_of_a_function_that_changes_its_own_argument_is_cached(self):
        for options in ({}, {"key": tuple}):
            query = Query("old", "new", "newer")
            load = self.decorate(lambda messages: messages.append("answer") or query(), **options)
            answers = []
            for _ in range(3):
                answers.append(load(["hello"]))
                wait_for_refreshes()
            self.assertIn("new", answers)

    def test_logs_and_errors_omit_the_arguments(self):
        query = Query("old", OSError("no database"))
        load = self.decorate(lambda api_key: query(), background=False)
        with self.assertLogs("onceflight") as log:
            load("secret"), load("secret")
        self.assertRegex(str(log.output), r"refreshing .*\(\.\.\.\).* failed")
        recursive = dedupe(self.table(), scope="recursive", ttl=0)(lambda api_key: recursive(api_key))
        with self.assertRaisesRegex(WouldDeadlock, r"recursive\(\.\.\.\)") as raised:
            recursive("secret")
        self.assertNotIn("secret", f"{[record.getMessage() for record in log.records]} {raised.exception}")


class Memory(InMemory, Cases, unittest.TestCase):
    def test_instance_and_sentinel_are_not_copied(self):
        seen = []

        @dataclasses.dataclass
        class Shop:
            visits: int = dataclasses.field(default=0, compare=False)

            @dedupe(self.table(), **ALWAYS_STALE)
            def price(self, items, discount=MISSING):
                seen.append((self, items, discount, threading.current_thread().name))

        shop, items = Shop(), ["tea"]
        shop.price(items), shop.price(items, MISSING)
        wait_for_refreshes()
        self.assertEqual(seen[1], (shop, items, MISSING, "onceflight-renew"))
        self.assertIsNot(seen[1][1], items)

    def test_subclass_may_wrap_the_function(self):
        class Traced(Table):
            def run(self, key, fn, **options):
                return super().run(key, lambda: fn(), **options)

        chat = Chat()
        answers = chat.change_during_refresh(dedupe(Traced(), **ALWAYS_STALE)(chat))
        self.assertEqual(answers, ["1: hello", "1: hello", "2: hello"])

    def test_task_that_the_function_starts_does_not_keep_its_arguments(self):
        @dedupe(self.table(), key=lambda tenant: tenant.name)
        async def connect(tenant):
            return asyncio.create_task(asyncio.Event().wait())

        async def main():
            tenant = Tenant("a")
            reference = weakref.ref(tenant)
            task = await connect(tenant)
            del tenant
            gc.collect()
            self.assertIsNone(reference())
            task.cancel()

        asyncio.run(main())

    def test_inner_refresh_ignores_the_arguments_of_the_outer_call(self):
        table, query = self.table(), Query("old", "new", "newer")

        @dedupe(table, key=len, timeout=PATIENCE)
        def outer(items):
            items.clear()
            return table.run("inner", query, **IN_BACKGROUND)

        for expected in ("old", "old", "new"):
            self.assertEqual(outer([1]), expected)
            wait_for_refreshes()

    def test_cached_generator_does_not_see_later_changes(self):
        proceed = threading.Event()

        @dedupe(self.table(), ttl=LONG)
        def stream(messages):
            yield "answer to"
            assert proceed.wait(PATIENCE)
            yield messages.pop()

        messages = ["hello"]
        reader = stream(messages)
        next(reader)
        messages.append("private")
        proceed.set()
        self.assertEqual([*reader, *stream(["hello"])], ["hello", "answer to", "hello"])
        self.assertEqual(messages, ["hello", "private"])

    def test_caller_sees_the_effects_of_a_cached_generator_on_its_arguments(self):
        def stream(tenant, messages, *, report):
            yield "hi"
            tenant.log.append("billed")
            messages.append("hi")
            report["usage"]["tokens"] = 1
            del report["pending"]

        async def stream_async(tenant, messages, *, report):
            for item in stream(tenant, messages, report=report):
                yield item

        async def collect(items):
            return [item async for item in items]

        for function, read in ((stream, list), (stream_async, lambda items: asyncio.run(collect(items)))):
            tenant, question, usage = Tenant("a"), {"text": "hello"}, {}
            messages, report = [question], {"usage": usage, "pending": True}
            self.assertEqual(read(dedupe(self.table(), ttl=LONG)(function)(tenant, messages, report=report)), ["hi"])
            self.assertEqual((tenant.log, messages, usage), (["billed"], [question, "hi"], {"tokens": 1}))
            self.assertEqual(list(report), ["usage"])
            self.assertIs(messages[0], question)
            self.assertIs(report["usage"], usage)


class Store(Sqlite, Cases, unittest.TestCase):
    pass


if __name__ == "__main__":
    unittest.main()
