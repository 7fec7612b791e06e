"""Tests what happens to Flask's session cookie while another request is running."""

import re
import threading
import uuid
from contextlib import contextmanager

import flask
import pytest
from flask.sessions import SecureCookieSessionInterface

from onceflight.flask import Idempotency, once

from support import PATIENCE, Thread


class CookiePerHost(SecureCookieSessionInterface):
    def get_cookie_name(self, app):
        return flask.request.host


class Shop:
    """A shop whose session cookie changes with each response, as that of a permanent session does every second."""

    def __init__(self, folder, **policy):
        self.is_at_the_bank = threading.Event()
        self.bank_responds = threading.Event()
        self.app = app = flask.Flask(__name__)
        app.secret_key = "of a test"
        app.session_interface = CookiePerHost()
        Idempotency(app, f"sqlite:///{folder}/once.db", wait=0)

        @app.before_request
        def count_visit():
            flask.session["visits"] = flask.session.get("visits", 0) + 1

        @app.after_request
        def set_another_cookie(response):
            response.set_cookie("localhost_theme", "dark")
            return response

        @app.get("/add")
        def add():
            flask.session.update(user_id="ada", cart="lamp")
            return "added"

        @app.get("/session")
        def show_session():
            return dict(flask.session)

        @app.post("/pay")
        @once(**policy)
        def pay():
            self.is_at_the_bank.set()
            assert self.bank_responds.wait(PATIENCE)
            return f"paid for the {flask.session.pop('cart')}"

        self.browser = app.test_client()
        added = self.browser.get("/add")
        self.cookies = "; ".join(line.partition(";")[0] for line in added.headers.getlist("Set-Cookie"))

    def submit(self, form):
        return self.browser.post("/pay", data=form, headers={"Accept": "text/html"})

    @contextmanager
    def first_click(self, form):
        """Submits a form, whose response the browser drops. The bank responds at the end of the block."""
        client = self.app.test_client(use_cookies=False)
        click = Thread(lambda: client.post("/pay", data=form, headers={"Cookie": self.cookies}))
        try:
            assert self.is_at_the_bank.wait(PATIENCE)
            yield
        finally:
            self.bank_responds.set()
            click.result()


def new_form():
    return {"idempotency_key": str(uuid.uuid4())}


@pytest.mark.parametrize("policy", [{}, {"lock": "cart"}, {"key": "cart"}], ids=str)
def test_the_replay_after_the_waiting_page_has_the_views_session(tmp_path, policy):
    shop = Shop(tmp_path, **policy)
    form = new_form()
    with shop.first_click(form):
        waiting_page = shop.submit(form)
        poll = dict(re.findall(r'name="(\w+)" value="(.*?)"', waiting_page.text))
        assert shop.submit(poll).status_code == 409
    assert shop.submit(poll).text == "paid for the lamp"
    assert "cart" not in shop.browser.get("/session").json
    assert waiting_page.headers.getlist("Set-Cookie") == ["localhost_theme=dark; Path=/"]


def test_a_request_at_a_busy_lock_keeps_its_changes(tmp_path):
    shop = Shop(tmp_path, lock="cart")
    with shop.first_click(new_form()):
        assert shop.submit(new_form()).status_code == 409
    assert shop.browser.get("/session").json["visits"] == 3


def test_a_request_with_a_reused_key_keeps_its_changes(tmp_path):
    shop = Shop(tmp_path)
    form = new_form()
    with shop.first_click(form):
        assert shop.submit({**form, "card": "another"}).status_code == 422
    assert shop.browser.get("/session").json["visits"] == 3
