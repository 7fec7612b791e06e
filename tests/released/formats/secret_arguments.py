"""The default keys of `@dedupe` calls with Pydantic's secret types, as plain text and as digests."""

from __future__ import annotations

import unittest
from contextlib import closing
from functools import partial

from fixtures import DAY, Sqlite, in_child
from pydantic import BaseModel, SecretBytes, SecretStr

from onceflight import Table, dedupe


# The fixture refers to this class by its module and name.
class Login(BaseModel):
    user: str
    password: SecretStr


ARGUMENTS = [
    SecretStr("first secret"),
    SecretStr("second secret"),
    SecretBytes(b"third secret"),
    {"token": SecretStr("fourth secret")},
    Login(user="ada", password="fifth secret"),
]


def balances(table: Table, result: str):
    @dedupe(table, scope="balances", ttl=DAY)
    def balance(login: object) -> str:
        return result

    return balance


def write_records(url: str) -> None:
    with Table(url) as table:
        for number, argument in enumerate(ARGUMENTS):
            assert balances(table, f"old {number}")(argument) == f"old {number}"


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_records, store.url))
        store.save(f"{release}/secret_arguments")


class SecretArguments(unittest.TestCase):
    """That release stored the secrets in plain text."""

    fixture = "9efe570/secret_arguments"

    def setUp(self) -> None:
        store = Sqlite()
        self.addCleanup(store.close)
        store.load(self.fixture)
        table = Table(store.url)
        self.addCleanup(table.close)
        self.balance = balances(table, "new")

    def test_each_secret_finds_its_own_result(self) -> None:
        for number, argument in enumerate(ARGUMENTS):
            self.assertEqual(self.balance(argument), f"old {number}")
        self.assertEqual(self.balance(SecretStr("another secret")), "new")

    def test_result_can_be_forgotten(self) -> None:
        for argument in ARGUMENTS:
            self.balance.forget(argument)
            self.assertEqual(self.balance(argument), "new")


class Digests(SecretArguments):
    fixture = "d346592/secret_arguments"
