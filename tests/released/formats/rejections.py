"""The summary that a rejected form leaves, from which the waiting page of `@once` learns of a slow decline."""

from __future__ import annotations

import json
import logging
import re
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from fixtures import Mysql, Postgres, Sqlite, in_child
from flask import Flask
from sqlalchemy import create_engine
from sqlalchemy.orm import scoped_session, sessionmaker
from views import UUID

from onceflight import flask

FORM = {"idempotency_key": UUID, "card": "first"}
AGE = 60
"""Shorter than the hour for which a rejection is kept."""

Post = Callable[..., tuple[int, str]]
"""Takes the fields of a form, and optionally a cookie. Returns the status and the page."""


@contextmanager
def shop(url: str, charge: Callable[[], tuple[str, int]]) -> Iterator[Post]:
    app = Flask("shop")
    engine = create_engine(url)
    session = scoped_session(sessionmaker(engine))
    flask.Idempotency(app, session, wait=0)
    app.teardown_appcontext(lambda _: session.remove())

    @app.post("/pay/<order>")
    @flask.once(lock="order {order}", repeatable=True)
    def pay(order: str):
        return charge()

    def post(fields: dict[str, str], cookie: str = "sid=ada") -> tuple[int, str]:
        headers = {"Accept": "text/html", "Cookie": cookie}
        with app.test_client(use_cookies=False).post("/pay/7", data=fields, headers=headers) as response:
            return response.status_code, response.text

    yield post
    engine.dispose()


def decline_a_double_click(url: str, poll: Path) -> None:
    """Writes the fields of the second click's waiting page to `poll`."""

    def decline() -> tuple[str, int]:
        with ThreadPoolExecutor() as threads:
            status, page = threads.submit(post, FORM).result()
        assert status == 409, page
        poll.write_text(json.dumps(dict(re.findall(r'name="(\w+)" value="(.*?)"', page))))
        return "declined", 402

    with shop(url, decline) as post:
        assert post(FORM) == (402, "declined")


def write(release: str) -> None:
    for kind in (Sqlite, Postgres, Mysql):
        with closing(kind()) as store, TemporaryDirectory() as directory:
            poll = Path(directory, "poll")
            in_child(partial(decline_a_double_click, store.sqlalchemy_url, poll))
            store.save(f"{release}/rejections", poll=json.loads(poll.read_text()))


class Checks:
    kind: type[Sqlite | Postgres | Mysql]

    def test_only_its_customer_learns_of_a_decline_until_another_card_is_tried(self) -> None:
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)
        store = self.kind()
        self.addCleanup(store.close)
        poll = store.load("5436e1c/rejections", age=AGE)["poll"]

        with shop(store.sqlalchemy_url, lambda: ("paid", 201)) as post:
            status, page = post(poll)
            self.assertEqual(status, 402)
            self.assertIn("not accepted", page)
            self.assertNotEqual(post(poll, cookie="sid=bob")[0], 402)

            self.assertEqual(post({**FORM, "card": "second"}), (201, "paid"))
            self.assertNotEqual(post(poll)[0], 402)


class InSqlite(Checks, unittest.TestCase):
    kind = Sqlite


class InPostgres(Checks, unittest.TestCase):
    kind = Postgres


class InMysql(Checks, unittest.TestCase):
    kind = Mysql
