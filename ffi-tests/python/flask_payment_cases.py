"""Tests `lock=` and `repeatable=True` with a SQLAlchemy session in each database."""

import sqlite3
from contextlib import closing

import once_cases
from flask import flash, g, redirect, request
from flask_app import Case, Mysql, Postgres, Site, on
from sqlalchemy.orm import Session

from onceflight.flask import once, provider_key

from capi import Thread


class Payments(once_cases.Payments, Site):
    pass


class Rejections(once_cases.Rejections, Site):
    pass


class ReturnUrls(once_cases.ReturnUrls, Site):
    pass


class HungViews(once_cases.HungViews, Site):
    options = {"wait": once_cases.SHORT_WAIT}


class Locks(Case):
    def views(self, app):
        @app.before_request
        def load_order():
            """Reads the order before the lock is acquired, and then lets another request overtake this one."""
            g.order = self.db.session.get(self.Order, 1)
            if "overtaken" in request.form:
                Thread(self.app.test_client().post, "/pay").result()

        @app.post("/pay")
        @once(lock="order 1", repeatable=True)
        def pay():
            order = self.db.session.get(self.Order, 1)
            if order.what == "unpaid":
                self.charged.append(provider_key())
                order.what = "paid"
                self.db.session.commit()
            return order.what

    def test_a_request_never_pays_an_order_that_was_paid_while_it_waited(self):
        with self.app.app_context():
            self.db.session.add(self.Order(id=1, what="unpaid"))
            self.db.session.commit()
            has_snapshot = self.db.session.connection().get_isolation_level() == "REPEATABLE READ"
        self.assertEqual(self.post("/pay", overtaken=1).status_code, 409 if has_snapshot else 200)
        self.assertEqual((self.post("/pay", "2").text, len(self.charged)), ("paid", 1))


class Repeatable(Case):
    def test_a_failure_rolls_back_the_views_own_savepoint(self):
        @self.app.post("/")
        @once(repeatable=True)
        def view():
            with self.db.session.begin_nested():
                self.db.session.add(self.Order(what="tea"))
            raise TimeoutError

        self.assertEqual(([it.status_code for it in self.twice()], self.orders()), ([500, 500], []))

    def test_the_provider_key_survives_an_error_handler_that_flashes_and_redirects(self):
        @self.app.errorhandler(TimeoutError)
        def apologise(error):
            flash("Something went wrong.", "error")
            return redirect("/form")

        @self.app.post("/")
        @once(repeatable=True)
        def view():
            self.charged.append(provider_key())
            raise TimeoutError

        self.assertEqual([it.status_code for it in self.twice()], [302, 302])
        self.assertEqual((len(self.charged), len(set(self.charged))), (2, 1))

    def test_a_pending_row_from_a_second_session_survives_a_failure(self):
        @self.app.post("/")
        @once(repeatable=True)
        def view():
            self.db.session.query(self.Order).all()
            with Session(self.db.engine) as other, other.begin():
                other.merge(self.Order(id=7, what="pending"))
            raise TimeoutError

        self.assertEqual(([it.status_code for it in self.twice()], self.orders()), ([500, 500], ["pending"]))


class RepeatableOnSqlite(Case):
    def test_others_can_write_while_the_view_calls_the_bank(self):
        @self.app.post("/")
        @once(lock="order", repeatable=True)
        def view():
            self.db.session.query(self.Order).all()
            with closing(sqlite3.connect(self.db.engine.url.database, timeout=0)) as other, other:
                other.execute("INSERT INTO \"order\" (what) VALUES ('other')")
            self.add()
            return "paid"

        self.assertEqual((self.post().text, self.orders()), ("paid", ["other", "tea"]))


for server in Postgres, Mysql:
    for cases in Payments, Rejections, Locks, Repeatable:
        on(server, cases)
    on(server, Payments, "AUTOCOMMIT", repeats=True)
on(Postgres, Locks, "REPEATABLE READ")
on(Postgres, Payments, "SERIALIZABLE", repeats=True)
del cases
