"""The `payload:` digest of a guest's response from `@once(key=)`, and the waiting page's field that carries it."""

from __future__ import annotations

import json
import re
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

from fixtures import Sqlite, in_child
from flask import Flask

from onceflight import flask

FORM = {"password": "first"}


def sign_up(store: Sqlite, work: Callable[[], str], fields: dict[str, str]) -> tuple[str | None, str]:
    """Returns the name of the problem, if there is one, and the page."""
    app = Flask("shop")
    app.secret_key = "test"
    flask.Idempotency(app, store.sqlalchemy_url, wait=0)

    @app.post("/<account>")
    @flask.once(key="account {account}", name="sign-up")
    def view(account: str):
        return work()

    with app.test_client(use_cookies=False).post("/ada", data=fields, headers={"Accept": "text/html"}) as response:
        return response.headers.get("Onceflight-Problem"), response.text


def sign_up_with_a_double_click(store: Sqlite, poll: Path) -> None:
    """Writes the fields of the second click's waiting page to `poll`."""

    def work() -> str:
        with ThreadPoolExecutor() as threads:
            problem, page = threads.submit(sign_up, store, work, FORM).result()
        assert problem == "in-progress", page
        poll.write_text(json.dumps(dict(re.findall(r'name="(\w+)" value="(.*?)"', page))))
        return "old"

    assert sign_up(store, work, FORM) == (None, "old")


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        poll = Path(store.directory.name, "poll")
        in_child(partial(sign_up_with_a_double_click, store, poll))
        store.save(f"{release}/senders", poll=json.loads(poll.read_text()))


class Senders(unittest.TestCase):
    def setUp(self) -> None:
        store = Sqlite()
        self.addCleanup(store.close)
        self.poll = store.load("9efe570/senders")["poll"]
        self.sign_up = partial(sign_up, store, lambda: "new")

    def test_response_is_replayed_only_for_the_same_payload(self) -> None:
        self.assertEqual(self.sign_up(FORM), (None, "old"))
        problem, _ = self.sign_up({"password": "second"})
        self.assertEqual(problem, "carried-out")

    def test_open_waiting_page_receives_the_response(self) -> None:
        self.assertEqual(self.sign_up(self.poll), (None, "old"))
