"""Tests that ``@dedupe`` keeps secret arguments out of a store."""

import asyncio
import functools
import hashlib
import itertools
import threading
import unittest
from pathlib import Path
from unittest import mock

from pydantic import BaseModel, Secret, SecretBytes, SecretStr

from onceflight import Mismatch, StoreFailed, Unknown, dedupe

from stores import Sqlite
from support import PATIENCE

LONG = 3600
LOGIN = SecretStr("sk-live-3")
# Release 0.2.0 stored the results of `balance(LOGIN)` under these keys.
OLD_DEFAULT_KEY = (
    b"balance\x00\xffargs:login=158:\xffobject:146:\xfflist:28:\xffname:7:copyreg10:__newobj__44:\xfftup"
    b"le:34:\xffclass:24:pydantic.types:SecretStr43:\xffdict:34:\xfftuple:13:_secret_value9:sk-"
    b"live-36:\xfflist:6:\xfflist:"
)
OLD_EXPLICIT_KEY = (
    b"balance\x00\xffobject:146:\xfflist:28:\xffname:7:copyreg10:__newobj__44:\xfftuple:34:\xffclass:24:"
    b"pydantic.types:SecretStr43:\xffdict:34:\xfftuple:13:_secret_value9:sk-live-36:\xfflist:6:"
    b"\xfflist:"
)


class Account(BaseModel):
    login: SecretStr


def counter():
    numbers = itertools.count()
    return lambda login: next(numbers)


class Secrets(Sqlite, unittest.TestCase):
    def decorate(self, fn, table=None, **options):
        return dedupe(table or self.table(), scope="balance", ttl=LONG, **options)(fn)

    def assert_file_has_no_secret(self):
        content = b"".join(file.read_bytes() for file in Path(self.path).parent.iterdir())
        self.assertEqual((b"balance" in content, b"sk-live" in content), (True, False))

    def test_secrets_are_distinct_keys_and_are_not_stored(self):
        logins = [LOGIN, SecretStr("sk-live-4"), SecretBytes(b"sk-live-3"), Secret("sk-live-3")]
        logins += [Account(login=LOGIN), {"logins": [LOGIN, "x" * 100_000]}]
        for options in ({}, {"key": lambda login: ("user", login), "fingerprint": lambda login: login}):
            balance, elsewhere = self.decorate(counter(), **options), self.decorate(counter(), **options)
            self.assertEqual([balance(login) for login in logins], list(range(len(logins))))
            self.assertEqual([elsewhere(login) for login in logins], list(range(len(logins))))
        self.assert_file_has_no_secret()

    def test_every_kind_of_function_conceals_forgets_and_renews(self):
        numbers = itertools.count()

        def declared(login, currency="EUR"):
            pass

        async def coroutine(*_):
            return next(numbers)

        def generator(*_):
            yield next(numbers)

        async def async_generator(*_):
            yield next(numbers)

        async def result_of(returned):
            returned = await returned if asyncio.iscoroutine(returned) and hasattr(returned, "__await__") else returned
            if hasattr(returned, "__anext__"):
                return [item async for item in returned][0]
            return [*returned][0] if hasattr(returned, "__next__") else returned

        functions = (lambda *_: next(numbers), coroutine, generator, async_generator)
        for version, (fn, args) in enumerate(itertools.product(functions, ([LOGIN], [LOGIN, "EUR"]))):
            balance, elsewhere = (self.decorate(functools.wraps(declared)(fn), version=version) for _ in range(2))
            calls = (balance, balance, elsewhere.forget, balance, elsewhere.renew, balance)
            first, *rest = (asyncio.run(result_of(call(*args))) for call in calls)
            self.assertEqual(rest, [first, None, first + 1, first + 2, first + 2])
        self.assert_file_has_no_secret()

    def test_stored_key_is_stable_and_belongs_to_its_scope(self):
        table = self.table()
        balance = self.decorate(counter(), table)
        balance(LOGIN)
        digest = hashlib.sha256(OLD_DEFAULT_KEY).hexdigest().encode()
        self.assertEqual([record.key for record in table.records()], [b"balance\0\xffargs:\xffsecret:" + digest])
        self.assertEqual(table.evict_scope("balance"), 1)

    def test_async_hits_start_no_thread(self):
        async def fetch(login):
            return 350

        async def main():
            balance = self.decorate(fetch)
            await balance(LOGIN)
            with mock.patch("threading.Thread.start", side_effect=AssertionError):
                return await balance(LOGIN)

        self.assertEqual(asyncio.run(main()), 350)

    def test_timeout_limits_the_lookup_in_a_silent_store(self):
        async def fetch(login):
            return 350

        table, may_respond = self.table(), threading.Event()
        self.addCleanup(may_respond.set)
        table.look_up = lambda key: may_respond.wait(PATIENCE) and None
        with mock.patch("onceflight._dedupe.secret_keys.GRACE_MS", 0):
            balance = self.decorate(counter(), table, timeout=0.01)
            self.assertRaisesRegex(StoreFailed, "timeout", balance, LOGIN)
            balance = self.decorate(fetch, table, timeout=0.01)
            self.assertRaisesRegex(StoreFailed, "timeout", asyncio.run, balance(LOGIN))

    def test_lookup_with_a_timeout_passes_on_its_result_and_its_error(self):
        table = self.table(store_timeout=LONG)
        table.run(OLD_DEFAULT_KEY, lambda: "old")
        balance = self.decorate(counter(), table, timeout=PATIENCE)
        self.assertEqual([balance(LOGIN), balance(SecretStr("sk-live-4"))], ["old", 0])
        with mock.patch.object(table, "look_up", side_effect=StoreFailed("refused")):
            self.assertRaisesRegex(StoreFailed, "refused", balance, LOGIN)

    def test_record_of_an_earlier_release_is_used_until_it_is_replaced(self):
        table = self.table()
        for key, options in ((OLD_DEFAULT_KEY, {}), (OLD_EXPLICIT_KEY, {"key": lambda login: login})):
            for replace in ("forget", "renew"):
                table.run(key, lambda: "old")
                balance = self.decorate(counter(), table, **options)
                self.assertEqual([balance(LOGIN), balance(LOGIN)], ["old", "old"])
                getattr(balance, replace)(LOGIN)
                self.assertEqual((balance(LOGIN), table.look_up(key)), (0, None))
                balance.forget(LOGIN)

    def test_fingerprint_of_an_earlier_release_still_matches(self):
        table = self.table()
        with mock.patch("onceflight._table.base.has_secret", return_value=False):
            table.run(b"balance\0order", lambda: "old", fingerprint=LOGIN)
        key = table.records()[0].key
        balance = self.decorate(counter(), table, key=lambda _: "order", fingerprint=lambda login: login)
        self.assertEqual(balance(LOGIN), "old")
        self.assertEqual(table.run_many([key, "other"], lambda _: [1], fingerprints=[LOGIN] * 2), ["old", 1])
        self.assertEqual(table.begin(key, fingerprint=LOGIN).data, b'"old"')
        self.assertEqual(asyncio.run(table.aio.begin(key, fingerprint=LOGIN)).data, b'"old"')
        self.assertEqual(asyncio.run(table.aio.run(key, self.fail, fingerprint=LOGIN)), "old")
        self.assertRaises(Mismatch, balance, SecretStr("sk-live-4"))
        self.assertEqual([balance.renew(LOGIN), balance(LOGIN)], [0, 0])

    def test_key_that_an_earlier_release_has_blocked_stays_blocked(self):
        table = self.table(at_most_once=True)
        table.begin(OLD_EXPLICIT_KEY).abandon()
        self.assertRaises(Unknown, self.decorate(counter(), table, key=lambda login: login), LOGIN)


if __name__ == "__main__":
    unittest.main()
