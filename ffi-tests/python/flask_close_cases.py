"""Tests the hooks that run when a server closes the response of a Flask view with @once."""

import unittest
from contextlib import closing
from functools import partial

from flask import Flask, Response
from flask_app import Case
from sqlalchemy import create_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from onceflight.flask import Idempotency, once

POLICIES = {"plain": {}, "repeatable": {"repeatable": True}, "only_database": {"only_database": True}}


def send_mail():
    raise ConnectionError("the mail server is down")


def with_hooks(response, *hooks):
    for hook in hooks:
        response.call_on_close(hook)
    return response


class CloseCase(Case):
    def serve(self, view):
        """Serves the view at one path for each policy."""
        for name, policy in POLICIES.items():
            self.app.post(f"/{name}", endpoint=name)(once(**policy)(partial(view, name)))

    def assert_replayed(self, name):
        response = self.post(f"/{name}", name)
        self.assertEqual((response.text, response.headers.get("Idempotent-Replayed")), ("saved", "true"))


class WithFlaskSqlalchemy(CloseCase):
    def check_a_failing_hook(self):
        def order(name):
            self.add(name)
            return with_hooks(Response("saved", 201), send_mail)

        self.serve(order)
        for name in POLICIES:
            response = self.post(f"/{name}", name)
            self.assertEqual((response.status_code, response.text), (201, "saved"))
            self.assert_replayed(name)  # The first response is still open, as the test client leaves it.
            self.assertRaises(ConnectionError, response.close)
            self.assert_replayed(name)
        self.assertEqual(self.orders(), list(POLICIES))

    def test_a_failing_hook_neither_repeats_nor_blocks_the_order(self):
        self.check_a_failing_hook()

    def test_a_middleware_that_is_a_generator_may_precede_the_extension(self):
        def middleware(environ, start_response):
            with closing(Flask.wsgi_app(self.app, environ, start_response)) as response:
                yield from response

        self.app.wsgi_app = middleware
        del self.app.extensions["onceflight"], self.app.dispatch_request
        Idempotency(self.app)
        self.check_a_failing_hook()

    def test_a_hook_sees_the_order_and_commits_its_own_rows(self):
        def record_receipt():
            with self.app.app_context():
                self.add(f"receipt for {self.orders()[-1]}")

        def order(name):
            self.add(name)
            return with_hooks(Response("saved"), record_receipt)

        self.serve(order)
        for name in POLICIES:
            self.post(f"/{name}", name).close()
            self.assertEqual(self.orders()[-2:], [name, f"receipt for {name}"])

    def test_a_replay_is_sent_before_a_failing_hook(self):
        self.app.after_request(lambda response: with_hooks(response, send_mail))
        self.serve(lambda name: "saved")
        self.post("/plain", "plain")
        replay = self.post("/plain", "plain")
        self.assertEqual((replay.text, replay.headers["Idempotent-Replayed"]), ("saved", "true"))
        self.assertRaises(ConnectionError, replay.close)


class WithoutTeardown(CloseCase):
    """The application ends its session in close hooks."""

    def setUp(self):
        super().setUp()
        engine = create_engine(self.app.config["SQLALCHEMY_DATABASE_URI"])
        self.addCleanup(engine.dispose)
        self.pool = engine.pool
        self.session = scoped_session(sessionmaker(engine))
        self.addCleanup(self.session.remove)
        self.models, self.app = self.app, Flask("shop")
        Idempotency(self.app, self.session)
        self.client = self.app.test_client()

    def orders(self):
        with self.models.app_context():
            return [order.what for order in self.db.session.query(self.Order)]

    def close(self):
        self.app = self.models
        super().close()

    def write(self, what):
        self.session.add(self.Order(what=what))
        self.session.flush()

    def test_a_hook_commits_the_rows_of_the_view_even_if_the_client_never_closes(self):
        def order(name):
            self.write(name)
            return with_hooks(Response("saved"), self.session.commit, self.session.remove, send_mail)

        self.serve(order)
        for name in POLICIES:
            response = self.post(f"/{name}", name)
            self.assertEqual((response.text, self.orders()[-1:], self.pool.checkedout()), ("saved", [name], 0))
            self.assert_replayed(name)
            self.assertRaises(ConnectionError, response.close)

    def test_a_hook_commits_what_follows_a_commit_of_the_view(self):
        def order(name):
            self.write(name)
            self.session.commit()
            self.write("audit")
            body = iter([b"saved"]) if self.streams else b"saved"
            return with_hooks(Response(body), self.session.commit, self.session.remove)

        self.serve(order)
        for self.streams in False, True:
            for name in POLICIES:
                with self.post(f"/{name}", f"{name}{self.streams}") as response:
                    self.assertEqual(response.text, "saved")
                self.assertEqual(self.orders()[-2:], [name, "audit"])

    def test_a_hook_releases_the_write_lock_of_a_view_without_writes(self):
        self.serve(lambda name: with_hooks(Response("saved"), self.session.remove))
        self.assertEqual((self.post("/only_database", "only_database").text, self.pool.checkedout()), ("saved", 0))
        self.assert_replayed("only_database")

    def test_a_response_is_not_stored_if_a_hook_fails_before_its_only_commit(self):
        hooks = [send_mail, self.session.commit]

        def order(name):
            self.write(name)
            return with_hooks(Response("saved"), *hooks)

        self.serve(order)
        self.assertRaises(ConnectionError, self.post, "/repeatable")
        hooks.remove(send_mail)
        self.assertEqual((self.post("/repeatable").text, self.orders()), ("saved", ["repeatable"]))


if __name__ == "__main__":
    unittest.main()
