"""Flask with Flask-SQLAlchemy and @once, in one process. test_flask.py runs it where these are installed."""

import io
import os
import re
import socket
import sqlite3
import sys
import tempfile
import threading
import unittest
import uuid
from contextlib import closing, nullcontext
from html import unescape
from unittest import mock

from flask import Flask, Response, abort, flash, redirect, render_template_string, request, session, stream_with_context
from flask.views import MethodView
from flask_login import LoginManager, UserMixin, login_required, login_user, logout_user
from flask_sqlalchemy import SQLAlchemy
from flask_wtf import CSRFProtect, FlaskForm
from pay_once import PayOnce
from sqlalchemy import create_engine, event
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import scoped_session, sessionmaker
from wtforms import StringField
from wtforms.validators import ValidationError

import onceflight.sqlalchemy
from onceflight._once import leases, staff
from onceflight._once import work as _work
from onceflight._once.sqlalchemy import database
from onceflight._once.sqlalchemy import session as _sqlalchemy_session
from onceflight.flask import Idempotency, NothingHappened, once
from onceflight.sqlalchemy import create_tables, decide, drop_answers, unknown_outcomes

import support  # noqa: F401 # finds the package
from capi import Thread, until
from stores import ALL

HTML = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
DATABASE = {"only_database": True}
FORM_TYPE = "application/x-www-form-urlencoded"
FORM = """<form method="post">{{ idempotency_key() }}{{ idempotency_key() }}{{ form and form.hidden_tag() }}</form>
{{ form and form.email.errors }}"""


def postgres(test):
    """A schema of a test's own."""
    url = os.environ["ONCEFLIGHT_TEST_POSTGRES"].replace("postgres:", "postgresql+psycopg:", 1)
    name = f"shop_{uuid.uuid4().hex[:12]}"
    engine = create_engine(url)

    def run(statement):
        with engine.begin() as connection:
            connection.exec_driver_sql(statement)

    run(f"CREATE SCHEMA {name}")
    test.addCleanup(engine.dispose)
    test.addCleanup(run, f"DROP SCHEMA {name} CASCADE")
    return f"{url}{'&' if '?' in url else '?'}options=-csearch_path%3D{name}"


def mysql(test):
    """A database of a test's own."""
    url, _, _ = os.environ["ONCEFLIGHT_TEST_MYSQL"].rpartition("/")
    name = f"shop_{uuid.uuid4().hex[:12]}"
    engine = create_engine(url)

    def run(statement):
        with engine.begin() as connection:
            connection.exec_driver_sql(statement)

    run(f"CREATE DATABASE {name}")
    test.addCleanup(engine.dispose)
    test.addCleanup(run, f"DROP DATABASE {name}")
    return f"{url}/{name}"


def has_at(form, field):
    if "@" not in field.data:
        raise ValidationError("not an address")


class Address(FlaskForm):
    email = StringField(validators=[has_at])


class User(UserMixin):
    def __init__(self, name):
        self.id = name


class Case(unittest.TestCase):
    """An app whose orders are rows, and whose bank keeps a list."""

    options = {}
    engine_options = {}

    def url(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return f"sqlite:///{folder.name}/shop.db"

    def setUp(self):
        self.app = app = Flask("shop")
        app.config.from_mapping(
            SECRET_KEY="of a test",
            SQLALCHEMY_DATABASE_URI=self.url(),
            WTF_CSRF_ENABLED=False,
            PROPAGATE_EXCEPTIONS=False,
        )
        self.db = db = SQLAlchemy(app, engine_options=self.engine_options)
        self.charged = []
        self.extension = Idempotency(app, **self.options)
        LoginManager(app).user_loader(User)

        class Order(db.Model):
            id = db.Column(db.Integer, primary_key=True)
            what = db.Column(db.String(200))

        self.Order = Order
        with app.app_context():
            db.create_all()
        self.addCleanup(self.close)
        self.views(app)
        self.client = app.test_client()
        self.key = "1"

    def close(self):
        with self.app.app_context():
            self.db.drop_all()
            self.db.engine.dispose()

    def views(self, app):
        pass

    def add(self, what="tea"):
        self.charged.append(what)
        self.db.session.add(self.Order(what=what))
        self.db.session.commit()

    def orders(self):
        with self.app.app_context():
            return [order.what for order in self.db.session.query(self.Order)]

    def post(self, path="/", key="", client=None, accept="*/*", **fields):
        fields = {**fields, "idempotency_key": key or self.key}
        return (client or self.client).post(path, data=fields, headers={"Accept": accept})

    def twice(self, path="/", **options):
        self.key += "1"
        return [self.post(path, **options) for _ in range(2)]


class Site(PayOnce, Case):
    answer, redirect, stream = staticmethod(Response), staticmethod(redirect), staticmethod(Response)

    def views(self, app):
        app.get("/")(lambda: (render_template_string(FORM), {"Cache-Control": "public, max-age=60, s-maxage=600"}))

    def serve(self, view, **terms):
        def endpoint(number):
            return view(request.files["file"].read().decode() if request.files else request.form["what"])

        name = uuid.uuid4().hex
        self.app.post(f"/{name}/<number>", endpoint=name)(once(**terms)(endpoint))
        return f"/{name}/7"

    def send(self, path, headers, fields, file):
        files = {"file": (io.BytesIO(file), "a.txt")} if file else {}
        answer = self.client.post(path, data={**fields, **files}, headers=headers)
        return answer.status_code, answer.headers, answer.text

    def show_form(self):
        page = self.client.get("/")
        return page.headers, page.text

    def deny(self):
        abort(403)

    def staff(self, name, *arguments, **names):
        with self.app.app_context():
            result = getattr(onceflight.sqlalchemy, name)(self.db.session, *arguments, **names)
            self.db.session.commit()
        return result

    def sql(self, text):
        with self.app.app_context():
            return self.db.session.execute(self.db.text(text)).all()


class Requests(Case):
    def views(self, app):
        @app.get("/form")
        def form():
            return render_template_string(FORM)

        @app.get("/form/cached")
        def cached():
            return render_template_string(FORM), {"Cache-Control": "public, max-age=60, s-maxage=600"}

        @app.post("/plain")
        def plain():
            self.add(request.form.get("what", "tea"))
            return redirect("/done")

        @app.post("/")
        @once
        def order():
            self.add(request.form.get("what", "tea"))
            return f"order {len(self.charged)}"

        @app.post("/fails/<how>")
        @once(atomic=True)
        def fails(how):
            self.add(how)
            if how == "declined":
                return "declined", 402
            raise ConnectionError("the bank doesn't answer")

        @app.post("/raw")
        def raw():
            return request.get_data()

        @app.post("/raw/stream")
        def read_stream():
            return request.stream.read()

        def final():
            how = request.endpoint.split()[1]
            if how == "closes":
                self.db.session.close()
            if how == "past":
                self.db.session.add(self.Order(what=how))
                self.db.session.flush()
                self.db.session.connection().commit()
            else:
                self.add(how)
            raise NothingHappened if how in ("plain", "stays") else ValueError

        for how, terms in {"plain": {}, "stays": {"atomic": False}, "closes": DATABASE, "past": DATABASE}.items():
            app.post(f"/final/{how}", endpoint=f"final {how}")(once(**terms)(final))

        @app.post("/drawing")
        @once
        def drawing():
            request.max_content_length = request.max_form_memory_size = 10 << 20
            return str(len(request.form["drawing"]))

        @app.post("/stream/breaks")
        @once(only_database=True)
        def breaks():
            def pieces():
                yield "one"
                raise NothingHappened("the model is away")

            self.add()
            return pieces()

        @app.post("/stream")
        @once
        def stream():
            self.add()
            return stream_with_context(iter(["one", "two"]))

        @app.post("/account")
        @login_required
        @once
        def account():
            self.add()
            return "ordered"

        @app.get("/login/<name>")
        def login(name):
            login_user(User(name))
            return "welcome"

        @app.post("/checkout")
        @once
        def checkout():
            self.add()
            login_user(User(f"user {len(self.charged)}"))
            return "welcome"

        @app.get("/logout")
        def logout():
            logout_user()
            return "bye"

        @app.post("/basket")
        @once
        def basket():
            session["basket"] = "empty"
            self.add()
            return "ordered"

        @app.post("/slow")
        @once
        def slow():
            self.paying()
            self.add()
            return "ordered"

        @app.get("/basket")
        def show_basket():
            return session.get("basket", "full")

    def test_a_view_without_once_honours_a_key(self):
        self.assertEqual(([it.location for it in self.twice("/plain")], self.orders()), (["/done"] * 2, ["tea"]))

    def test_without_a_key_all_is_as_before(self):
        for _ in range(2):
            self.assertEqual(self.client.post("/plain", data={"what": "tea"}).location, "/done")
        self.assertEqual(self.orders(), ["tea", "tea"])
        for body in (b"a=1&b=%20", b"\0\xff"):
            for path in ("/raw", "/raw/stream"):
                self.assertEqual(self.client.post(path, data=body, content_type=FORM_TYPE).data, body)

    def test_a_view_reads_a_stream_that_has_a_key(self):
        for kind in (FORM_TYPE, "application/octet-stream"):
            headers = {"Idempotency-Key": kind[-4:], "Content-Type": kind}
            self.assertEqual(self.client.post("/raw/stream", data=b"a=1", headers=headers).data, b"a=1")

    def test_the_key_of_another_caller_is_another_key(self):
        clients = [self.client, self.app.test_client(), self.app.test_client()]
        for client in clients:
            client.get("/form")  # starts a session
        clients[2].get("/login/ada")
        for client in [*clients, *clients]:
            self.post(client=client)
        self.assertEqual(len(self.orders()), 3)

    def test_a_checkout_that_logs_its_guest_in_orders_once(self):
        key = re.search(r'name="idempotency_key" value="(.+?)"', self.client.get("/form").text)[1]
        another = self.app.test_client()
        another.get("/form")
        answers = [
            self.post("/checkout", key, it) for it in (self.client, self.client, self.app.test_client(), another)
        ]
        self.assertEqual([answer.status_code for answer in answers], [200, 200, 409, 409], "a key may be from a log")
        self.assertEqual(len(self.orders()), 1)

    def test_what_a_user_has_ordered_by_a_guests_form_isnt_the_next_guests(self):
        key = re.search(r'name="idempotency_key" value="(.+?)"', self.client.get("/form").text)[1]
        self.client.get("/login/ada")
        self.assertEqual([self.post("/", key).status_code for _ in range(2)], [200, 200])
        self.client.get("/logout")
        self.assertEqual(self.post("/", key).headers["Onceflight-Problem"], "carried-out")

    def test_rows_that_are_final_are_never_written_twice(self):
        for how, statuses, rows in (
            ("plain", [503, 409], 1),
            ("stays", [503, 503], 2),
            ("closes", [500, 500], 0),
            ("past", [500, 409], 1),
        ):
            with self.subTest(how):
                self.assertEqual([answer.status_code for answer in self.twice(f"/final/{how}")], statuses)
                self.assertEqual(self.orders().count(how), rows)

    def test_only_a_test_drops_keys_with_its_tables(self):
        self.post()
        with self.app.app_context(), mock.patch.dict(os.environ):
            os.environ.pop("PYTEST_CURRENT_TEST", None)
            Thread(self.db.metadata.drop_all, self.db.engine).result()
        self.assertIn("Idempotent-Replayed", self.post().headers)

    def test_a_uuid_is_one_order_unless_another_user_sends_it(self):
        key = str(uuid.uuid4())
        self.client.get("/login/ada")
        self.assertEqual(self.post("/", key, what="tea").text, "order 1")
        self.client.get("/logout")
        page = self.post("/", key, accept=HTML, what="milk")
        self.assertEqual((page.status_code, page.headers["Onceflight-Problem"]), (409, "carried-out"))
        again = dict(re.findall(r'name="(\w+)" value="(.*?)"', page.text))
        self.assertEqual(self.client.post("/", data=again).text, "order 2")
        for name, order in ("bob", "order 3"), ("ada", "order 1"), ("bob", "order 3"):
            self.client.get(f"/login/{name}")
            self.assertEqual(self.post("/", key, what="tea").text, order)
        self.assertEqual(self.orders(), ["tea", "milk", "tea"])

    def test_a_uuid_that_is_free_or_unknown_is_so_for_all_callers(self):
        for how, statuses in ("declined", [402, 402, 402]), ("broken", [500, 409, 409]):
            key = {"Idempotency-Key": str(uuid.uuid4())}
            answers = [self.client.post(f"/fails/{how}", headers={**key, "Authorization": it}) for it in "aba"]
            self.assertEqual([answer.status_code for answer in answers], statuses)

    def test_callers_that_send_one_uuid_at_once_order_once(self):
        self.post()  # makes the tables
        for _ in range(5):
            key = {"Idempotency-Key": str(uuid.uuid4())}
            sent = [Thread(self.app.test_client().post, "/", headers={**key, "Authorization": it}) for it in "abcd"]
            self.assertEqual(sorted(it.result().status_code for it in sent), [200, 409, 409, 409])
        self.assertEqual(len(self.orders()), 6)

    def test_sixty_visitors_have_sixty_orders(self):
        def visit():
            client = self.app.test_client()
            key = re.search(r'name="idempotency_key" value="(.+?)"', client.get("/form/cached").text)[1]
            while (status := self.post("/", key, client).status_code) == 503:  # SQLite was busy
                pass
            return status

        self.assertEqual([visitor.result() for visitor in [Thread(visit) for _ in range(60)]], [200] * 60)
        self.assertEqual(len(self.orders()), 60)

    def test_what_is_kept_of_a_customer_is_dropped_and_the_order_stays_done(self):
        for name in "ada", "bob":
            self.client.get(f"/login/{name}")
            self.post("/account")
        with self.app.app_context():
            self.assertEqual([drop_answers(self.db.session, "ada") for _ in range(2)], [1, 0])
            self.db.session.commit()
        self.assertEqual(self.post("/account").text, "ordered")
        self.client.get("/login/ada")
        self.assertEqual((self.post("/account").status_code, len(self.orders())), (409, 2))

    def test_no_key_stays_when_a_test_drops_all_tables(self):
        for _ in range(2):
            self.assertNotIn("Idempotent-Replayed", self.post().headers)
            with self.app.app_context():
                self.db.drop_all()
                self.db.create_all()

    def test_a_view_sets_its_own_limits(self):
        self.app.config["MAX_CONTENT_LENGTH"] = 1000
        for size in 10, 600_000:
            data = {"drawing": "x" * size, "file": (io.BytesIO(b""), "a.txt")}
            self.assertEqual(self.client.post("/drawing", data=data, headers={"Idempotency-Key": size}).text, str(size))

    def test_an_order_commits_before_its_stream(self):
        self.key += "1"
        first = self.post("/stream")
        self.assertEqual(len(self.orders()), 1, "a stream may tell of the order")
        self.assertEqual((first.text, self.post("/stream").text, len(self.orders())), ("onetwo", "onetwo", 1))

    def test_a_stream_keeps_its_key_for_longer_than_a_lease(self):
        def is_in_progress():
            return self.post("/stream").headers["Onceflight-Problem"] == "in-progress"

        with mock.patch.object(leases, "LEASE", 0):
            first = self.post("/stream")
        until(is_in_progress, "a sign of life")
        first.close()
        self.assertEqual(self.post("/stream").text, "onetwo")

    def test_no_rollback_undoes_what_has_committed_before_a_stream(self):
        first = self.post("/stream/breaks")
        self.assertRaises(NothingHappened, first.get_data)
        self.assertEqual(self.post("/stream/breaks").headers["Onceflight-Problem"], "outcome-unknown")
        self.assertEqual(len(self.orders()), 1)

    def test_a_login_that_has_expired_is_no_order(self):
        self.assertEqual(self.post("/account").status_code, 401)
        self.client.get("/login/ada")
        for _ in range(2):
            self.assertEqual(self.post("/account").text, "ordered")
        self.client.get("/logout")
        self.assertEqual(self.post("/account").status_code, 401)
        self.client.get("/login/bob")
        self.post("/account")
        self.assertEqual(len(self.orders()), 2)

    def test_a_session_is_set_again_where_its_answer_was_lost(self):
        lost = self.app.test_client()
        self.client.get("/form")
        cookie = self.client.get_cookie("session").value
        lost.set_cookie("session", cookie)
        self.post("/basket", client=lost)
        self.assertEqual(self.client.get("/basket").text, "full")
        self.assertEqual(self.post("/basket").headers["Idempotent-Replayed"], "true")
        self.assertEqual(self.client.get("/basket").text, "empty")

    def test_who_waits_gets_a_page_that_asks_again(self):
        """So no worker is kept by a second click."""
        entered, go = threading.Event(), threading.Event()
        self.paying = lambda: entered.set() or go.wait(60)
        first = threading.Thread(target=self.post, args=("/slow",))
        first.start()
        entered.wait(60)
        page = self.post("/slow", client=self.app.test_client(), accept=HTML)
        self.assertEqual(page.status_code, 409)
        self.assertIn("still working on it", page.text)
        fields = dict(re.findall(r'name="(\w+)" value="(.*?)"', page.text))
        self.assertEqual(set(fields), {"idempotency_key", "onceflight_waits"})

        def wait(**other):
            return self.client.post("/slow", data={**fields, **other}, headers={"Accept": HTML})

        self.assertEqual(wait().status_code, 409)
        go.set()
        first.join()
        self.assertEqual((wait().text, wait(onceflight_waits="x").status_code), ("ordered", 422))
        # Where there is nothing to wait for, it orders nothing.
        self.assertIn("You haven’t been charged", wait(idempotency_key="another").text)
        self.assertEqual(self.orders(), ["tea"])


class TablesInPostgres(Case):
    """What is missing is made when the next process begins."""

    def url(self):
        if "ONCEFLIGHT_TEST_POSTGRES" not in os.environ:
            self.skipTest("no Postgres")
        return postgres(self)

    def views(self, app):
        @app.post("/pay")
        @once
        def pay():
            self.add()
            return "paid"

    def test_what_somebody_has_dropped_is_made_again(self):
        for count, dropped in enumerate(
            (
                "ALTER TABLE onceflight_records DROP CONSTRAINT onceflight_records_pkey",
                "DROP SEQUENCE onceflight_epochs",
                "DROP TABLE onceflight_records; DROP TYPE onceflight_claimed CASCADE",
            ),
            start=1,
        ):
            with self.subTest(dropped):
                self.assertEqual([answer.text for answer in self.twice("/pay")], ["paid", "paid"])
                with self.app.app_context(), self.db.engine.begin() as connection:
                    connection.exec_driver_sql(dropped)
                database._spares.clear()
                self.assertEqual([answer.text for answer in self.twice("/pay")], ["paid", "paid"])
                self.assertEqual(len(self.charged), 2 * count)


class LateWorkers(Case):
    """A worker stands still for longer than its lease, in a transaction that began before its claim."""

    def views(self, app):
        @app.before_request
        def find_the_user():
            self.db.session.query(self.Order).all()

        def order(what):
            meanwhile, self.meanwhile = self.meanwhile, lambda: None
            meanwhile()
            self.add(what)
            return what

        app.post("/note/<what>", endpoint="note")(once(key="7", only_database=True)(order))
        app.post("/pay/<what>", endpoint="pay")(once(key="7")(order))

    def setUp(self):
        super().setUp()
        for target, name, value in (leases, "LEASE", -1), (staff, "QUIET", 0), (_work, "_Life", mock.Mock()):
            patch = mock.patch.object(target, name, value)
            patch.start()
            self.addCleanup(patch.stop)

    def late(self, path, meanwhile):
        if "note" in path and type(self) is LateWorkers:
            self.skipTest("it has SQLite's lock, so nobody overtakes it")
        self.meanwhile = lambda: Thread(meanwhile).result()
        return self.client.post(path).status_code

    def test_a_successor_bars_it(self):
        self.assertIn(self.late("/note/late", lambda: self.app.test_client().post("/note/next")), (500, 503))
        self.assertEqual((self.orders(), self.client.post("/note/third").text), (["next"], "next"))

    def test_without_the_bar_it_orders_twice(self):
        if "SERIALIZABLE" in self.engine_options.values():
            self.skipTest("the server bars it")
        with mock.patch.object(_work.Work, "mark"):
            self.late("/note/late", lambda: self.app.test_client().post("/note/next"))
        self.assertEqual(self.orders(), ["next", "late"])

    def test_staff_bar_it(self):
        def free():
            with self.app.app_context():
                self.assertTrue(decide(self.db.session, "7", happened=False))
                self.db.session.commit()

        self.assertEqual((self.late("/pay/late", free), self.orders()), (500, []))
        self.assertEqual(self.client.post("/pay/next").text, "next")

    def test_it_may_finish_if_nobody_has_decided(self):
        def click():
            self.assertEqual(self.app.test_client().post("/pay/next").headers["Onceflight-Problem"], "outcome-unknown")

        self.assertEqual((self.late("/pay/late", click), self.client.post("/pay/next").text), (200, "late"))

    def test_an_answer_that_has_committed_outlasts_its_worker(self):
        self.meanwhile = lambda: None
        with mock.patch.object(_work.Work, "_settle"):
            self.client.post("/note/first")
        with self.app.app_context():
            self.assertEqual(unknown_outcomes(self.db.session), [])
        self.assertEqual((self.client.post("/note/next").text, self.orders()), ("first", ["first"]))

    def test_staff_read_that_a_view_has_committed(self):
        self.meanwhile = lambda: None
        with mock.patch.object(_work.Work, "_settle"):
            self.client.post("/pay/first")
        with self.app.app_context():
            (found,) = unknown_outcomes(self.db.session)
        self.assertEqual((found.request, found.has_committed), ("POST /pay/first, client, pay: 7", True))


def on(server, base, level=None, *, always=False, **options):
    """The tests of a class on a server. Those that only repeat another one's are for `run.py --all`."""
    name = f"{base.__name__}On{server.__name__.title()}{(level or '').title().replace(' ', '')}"
    options = {**options, "isolation_level": level} if level else options
    if f"ONCEFLIGHT_TEST_{server.__name__.upper()}" in os.environ and (always or ALL):
        globals()[name] = type(name, (base,), {"url": server, "engine_options": options})


SNAPSHOTS = {"init_command": "SET innodb_snapshot_isolation = ON"}
NO_SNAPSHOTS = {"init_command": "SET innodb_snapshot_isolation = OFF"}
for server in postgres, mysql:
    usual = NO_SNAPSHOTS if server is mysql else {}
    on(server, Site, always=True, connect_args=usual)
    on(server, Requests)
    on(server, Site, "AUTOCOMMIT", always=server is postgres, connect_args=usual)
    on(server, Requests, "AUTOCOMMIT")
    for level in "READ COMMITTED", "REPEATABLE READ":
        on(server, LateWorkers, level, always=True, connect_args=SNAPSHOTS if server is mysql else {})
on(postgres, LateWorkers, "SERIALIZABLE")  # in MySQL a read locks then, so that nobody overtakes it


class InMysql(Case):
    def setUp(self):
        if "ONCEFLIGHT_TEST_MYSQL" not in os.environ:
            self.skipTest("no MariaDB")
        super().setUp()

    def url(self):
        return mysql(self)


class Levels(InMysql):
    engine_options = {"execution_options": {"isolation_level": "READ COMMITTED"}}

    def test_a_view_has_the_isolation_level_of_its_engine(self):
        self.app.post("/")(once(lambda: self.db.session.scalar(self.db.text("SELECT @@tx_isolation"))))
        self.assertEqual(self.post().text, "READ-COMMITTED")


class OlderThanTheTables(InMysql):
    engine_options = {"connect_args": NO_SNAPSHOTS}

    def test_a_transaction_that_has_read_before_the_first_claim_commits(self):
        self.app.before_request(lambda: [self.db.session.query(self.Order).count(), None][1])
        self.app.post("/")(once(only_database=True)(lambda: self.add() or "ordered"))
        self.assertEqual(([answer.text for answer in self.twice()], self.orders()), (["ordered"] * 2, ["tea"]))


class Deadlocks(InMysql):
    """The server ends one by dropping a whole transaction, with what a view has committed to a savepoint there."""

    def views(self, app):
        @app.post("/<when>")
        @once(atomic=True)
        def order(when):
            if when == "savepoint":
                with self.db.session.begin_nested():
                    self.db.session.add(self.Order(what="gift"))
                self.add()
                return "ordered"
            if when == "after":
                self.add()
            for _ in range(2):
                try:
                    self.rename(1)
                    if not self.others:  # the second time, nobody is in its way
                        self.meet()
                    self.rename(2)
                    self.db.session.commit()
                    break
                except OperationalError:
                    self.db.session.rollback()
            if when == "before":
                self.add()
            return "ordered"

    def rename(self, number):
        self.db.session.get(self.Order, number).what += "!"
        self.db.session.flush()

    def meet(self):
        """Another transaction has the second row, and wants the first. It has written more, so the view gives way."""
        other = self.db.engine.connect()

        def lock(number):
            other.exec_driver_sql(f"UPDATE `order` SET what = 'other' WHERE id = {number}")

        lock(2)
        other.exec_driver_sql("INSERT INTO `order` (what) SELECT 'other' FROM seq_1_to_100")

        def want():
            with other:  # which rolls back
                lock(1)

        self.others.append(Thread(want))

    def check(self, when, statuses, orders):
        self.others = []
        with self.app.app_context():
            self.db.session.add_all([self.Order(id=1, what="one"), self.Order(id=2, what="two")])
            self.db.session.commit()
        self.assertEqual(tuple(answer.status_code for answer in self.twice(f"/{when}")), statuses)
        self.others[0].result()
        self.assertEqual(self.orders(), orders)

    def test_an_answer_isnt_kept_without_its_order(self):
        self.check("after", (500, 409), ["one", "two"])

    def test_a_view_has_savepoints_of_its_own(self):
        self.assertEqual([answer.text for answer in self.twice("/savepoint")], ["ordered"] * 2)
        self.assertEqual(self.orders(), ["gift", "tea"])

    def test_a_view_can_try_again(self):
        self.check("before", (200, 200), ["one!", "two!", "tea"])


class Snapshots(InMysql):
    """As MariaDB has them since 11.6.2: a transaction can't change what others have changed since its first read."""

    engine_options = {"connect_args": SNAPSHOTS}

    def views(self, app):
        app.post("/<order>")(once(key="{order}")(lambda order: self.add(order) or "paid"))

    def test_a_second_click_waits_for_the_first(self):
        with self.app.app_context():
            create_tables(self.db.session)
        with mock.patch.object(database._Spare, "turn", nullcontext):  # as in two processes
            for order in range(10):
                clicks = [Thread(self.app.test_client().post, f"/{order}") for _ in range(2)]
                self.assertLessEqual({click.result().status_code for click in clicks}, {200, 409})
        self.assertEqual(len(self.orders()), 10)


class Transactions(Case):
    def views(self, app):
        @app.post("/<how>")
        @once
        def apart(how):
            if how in ("slow", "savepoints"):
                self.read(how)
            self.add(how)
            if how == "seen":
                return str(self.seen())
            return "ordered"

        @app.post("/atomic/<how>")
        @once(atomic=True)
        def together(how):
            if how == "slow":
                self.db.session.query(self.Order).all()
                self.db.session.commit()
                self.db.session.query(self.Order).all()
                self.meanwhile()
            self.add(how)
            if how == "seen":
                return str(self.seen())
            if how == "dropped":
                self.db.session.add(self.Order(what="never committed"))
                self.db.session.flush()
            if how == "rolled back":
                self.db.session.add(self.Order(what=how))
                self.db.session.flush()
                self.db.session.rollback()
                self.db.session.add(self.Order(what="after it"))
                self.db.session.commit()
            return "ordered"

    def read(self, how):
        with self.db.session.begin_nested() if how == "savepoints" else nullcontext():
            self.db.session.query(self.Order).all()
            self.meanwhile()
            if how == "savepoints":
                with self.db.session.begin_nested() as inner:
                    self.db.session.query(self.Order).all()
                    self.db.session.add(self.Order(what="undone"))
                    self.db.session.flush()
                    inner.rollback()

    def seen(self):
        """How many orders other connections see."""
        with self.db.engine.connect() as other:
            return other.execute(self.db.text("SELECT count(*) FROM 'order'")).scalar()

    def test_an_old_sqlite_does_not_copy_the_log(self):
        self.twice("/seen")
        with self.app.app_context(), self.db.engine.connect() as connection:
            pages = connection.exec_driver_sql("PRAGMA wal_autocheckpoint").scalar()
        self.assertEqual(pages, 0 if sqlite3.sqlite_version_info < (3, 51, 3) else 1000)

    def test_a_slow_bank_keeps_nobody_from_writing(self):
        def order_something_else():
            with self.db.engine.begin() as other:
                other.execute(self.db.text("INSERT INTO 'order' (what) VALUES ('another')"))

        self.meanwhile = order_something_else
        self.assertEqual([self.post(path).text for path in ("/atomic/slow", "/slow", "/savepoints")], ["ordered"] * 3)
        self.assertEqual(self.orders(), ["another", "slow", "another", "slow", "another", "savepoints"])

    def test_a_write_that_looks_like_a_read_can_be_undone(self):
        insert = "INSERT INTO 'order' (what) VALUES ('undone')"

        def write(how):
            orders = self.db.session
            orders.query(self.Order).all()
            if how == "columns":
                orders.execute(self.db.text(f"{insert} RETURNING id").columns(self.Order.id)).all()
            else:
                orders.connection().connection.cursor().execute(insert)
            orders.query(self.Order).all()
            orders.rollback()
            return "undone"

        self.app.post("/looks/<how>")(once(atomic=True)(write))
        self.assertEqual([self.post(f"/looks/{how}").text for how in ("columns", "cursor")], ["undone"] * 2)
        self.assertEqual(self.orders(), [])

    def test_a_default_that_the_database_computes_reaches_its_row(self):
        db = self.db
        number = db.Column("id", db.Integer, primary_key=True, default=db.func.abs(-77))
        tickets = db.Table("ticket", number, implicit_returning=False)
        with self.app.app_context():
            tickets.create(db.engine)

        @self.app.post("/tickets")
        @once
        def sell():
            db.session.execute(tickets.insert())
            sold = db.session.scalar(db.select(number))
            db.session.commit()
            return str(sold)

        self.assertEqual(self.post("/tickets").text, "77")

    def test_commits_are_final_at_once_unless_told_otherwise(self):
        self.assertEqual([answer.text for answer in self.twice("/seen")], ["1", "1"])
        self.assertEqual([answer.text for answer in self.twice("/atomic/seen")], ["1", "1"])
        self.assertEqual(self.orders(), ["seen", "seen"])

    def test_a_session_works_as_before(self):
        for how in ("dropped", "rolled back"):
            self.twice(f"/atomic/{how}")
        self.assertEqual(self.orders(), ["dropped", "rolled back", "after it"])

    def test_if_the_commit_fails_there_is_neither(self):
        def commit(connection):
            if self.charged == ["tea"]:
                self.charged.append("and the database has gone")
                raise ConnectionError

        with self.app.app_context():
            event.listen(self.db.engine, "commit", commit)
        first, second = self.twice("/atomic/tea", accept=HTML)
        self.assertEqual((first.status_code, second.status_code, self.orders()), (500, 409, []))
        self.assertIn("You may have been charged", first.text)

    def test_a_view_that_never_began_can_run_later(self):
        with mock.patch.object(_sqlalchemy_session.ViewSession, "start", side_effect=ConnectionError("none is left")):
            self.assertEqual(self.post("/atomic/tea").status_code, 503)
        self.assertEqual(self.post("/atomic/tea").text, "ordered")

    def test_a_key_is_settled_when_the_database_is_back(self):
        settle, failures = _work.Work._settle, []

        def away(steps):
            failures.append(steps)
            raise _work.Away

        with mock.patch.object(_work.Work, "_settle", lambda work, verdict: settle(work, verdict, away)):
            self.assertEqual((self.post("/tea").text, len(failures)), ("ordered", 1))
        until(lambda: self.post("/tea").text == "ordered", "its answer")
        self.assertEqual(self.orders(), ["tea"])


class TransactionsInAutocommit(Transactions):
    engine_options = {"isolation_level": "AUTOCOMMIT"}


class TransactionsThatTheAppBegins(Transactions):
    """As SQLAlchemy's documentation has it for savepoints in SQLite."""

    begin = "BEGIN"

    def setUp(self):
        super().setUp()
        with self.app.app_context():
            engine = self.db.engine
        engine.dispose()
        event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql(self.begin))

    def test_a_claim_that_has_read_waits_for_the_lock(self):
        def overtake(connection, cursor, sql, *_):
            if sql.startswith("SELECT state") and self.charged == ["tea"] and not database.has_sqlites_lock(connection):
                with closing(sqlite3.connect(engine.url.database)) as other, other:
                    other.execute("INSERT INTO 'order' (what) VALUES ('another')")

        with self.app.app_context():
            engine = self.db.engine
        with closing(sqlite3.connect(engine.url.database)) as other:
            other.execute("PRAGMA journal_mode = WAL")
        self.post("/tea")
        event.listen(engine, "after_cursor_execute", overtake)
        self.assertEqual(self.post("/milk").text, "ordered")

    def test_a_late_worker_commits_no_write_that_looks_like_a_read(self):
        insert = "INSERT INTO 'order' (what) VALUES ('late')"

        @self.app.post("/looks/<how>")
        @once
        def write(how):
            orders = self.db.session
            orders.query(self.Order).all()
            if how == "columns":
                orders.execute(self.db.text(f"{insert} RETURNING id").columns(self.Order.id)).all()
            else:
                orders.connection().connection.cursor().execute(insert)
            orders.commit()
            return "ordered"

        with mock.patch.object(_work.Work, "mark", side_effect=_work.Lost):
            for how in "columns", "cursor":
                self.post(f"/looks/{how}", how)
        self.assertEqual(self.orders(), [])

    def test_asking_for_the_lock_never_takes_it(self):
        with self.app.app_context(), self.db.engine.connect() as connection:
            other = sqlite3.connect(self.db.engine.url.database, timeout=0, isolation_level=None)
            self.addCleanup(other.close)
            other.execute("BEGIN IMMEDIATE")
            connection.begin()
            # The other writer ends just as the question is asked.
            connection.connection.set_trace_callback(lambda sql: "_version" in sql and other.rollback())
            self.assertFalse(database.has_sqlites_lock(connection))
            other.execute("BEGIN IMMEDIATE")
            other.rollback()
            connection.exec_driver_sql("DELETE FROM 'order'")
            self.assertTrue(database.has_sqlites_lock(connection))

    def test_with_the_lock_no_balance_is_spent_twice(self):
        def spend():
            if not self.db.session.query(self.Order).count():
                with closing(sqlite3.connect(self.db.engine.url.database, timeout=0)) as other:
                    self.assertRaisesRegex(sqlite3.OperationalError, "locked", other.execute, "BEGIN IMMEDIATE")
                self.add()
            return "spent"

        ways = {"BEGIN": DATABASE, "BEGIN IMMEDIATE": {}}
        for number, terms in enumerate(ways.values()):
            self.app.post(f"/spend/{number}", endpoint=str(number))(once(**terms)(spend))
        for number, begin in enumerate(ways):
            self.begin = begin
            self.assertEqual((self.post(f"/spend/{number}", str(number)).text, self.orders()), ("spent", ["tea"]))
            with self.app.app_context(), self.db.engine.begin() as connection:
                connection.exec_driver_sql("DELETE FROM 'order'")

    def test_a_lock_that_the_view_has_asked_for_stays(self):
        def write():
            with closing(sqlite3.connect(self.db.engine.url.database, timeout=0)) as other:
                self.assertRaisesRegex(sqlite3.OperationalError, "locked", other.execute, "BEGIN IMMEDIATE")

        self.app.post("/only/database")(once(only_database=True)(lambda: self.read("slow") or "read"))
        self.meanwhile = write
        self.assertEqual(self.post("/only/database").text, "read")
        self.begin = "BEGIN IMMEDIATE"
        self.assertEqual(self.post("/slow").text, "ordered")


@unittest.skipIf(sys.version_info < (3, 12), "Python has no such attribute")
class TransactionsOfPython(Transactions):
    """As SQLAlchemy's documentation has it for newer versions of Python."""

    engine_options = {"connect_args": {"autocommit": False}}


class Forms(Case):
    """With a key from the route, which stays the same."""

    def views(self, app):
        @app.route("/order/<int:order>", methods=["GET", "POST"])
        @once(key="order {order}")
        def pay(order):
            form = Address()
            if form.validate_on_submit():
                self.add(form.email.data)
                return redirect("/done")
            return render_template_string(FORM, form=form)

        @app.post("/flash/<int:order>")
        @once(key="card {order}")
        def flashes(order):
            if request.form["card"] == "empty":
                flash("declined", "danger")
                return redirect("/form")
            self.add(request.form["card"])
            flash("the mail couldn't be sent", "error")
            return redirect("/done")

        @app.post("/cancel/<int:order>")
        @once(key="card {order}")
        def cancel(order):
            self.add("cancelled")
            return "cancelled"

        class Bill(MethodView):
            @once(key="bill {order}")
            def post(_, order):
                self.add(f"bill {order}")
                return "paid"

        app.add_url_rule("/bill/<int:order>", view_func=Bill.as_view("bill"))

        @app.post("/card/<int:order>")
        @once(key=lambda order: f"card {order}")
        def card(order):
            if request.form["card"] == "empty":
                flash("declined")
                raise NothingHappened(redirect("/form"))
            self.add(request.form["card"])
            return redirect("/done")

    def test_a_form_with_errors_is_no_success(self):
        self.assertIn("idempotency_key", self.client.get("/order/7").text)
        self.assertIn("not an address", unescape(self.client.post("/order/7", data={"email": "ada"}).text))
        for email in ("ada@example.org", "bob@example.org"):
            self.assertEqual(self.client.post("/order/7", data={"email": email}).location, "/done")
        self.assertEqual(self.orders(), ["ada@example.org"])

    def test_after_a_declined_card_another_one_is_taken(self):
        answers = [self.client.post("/card/7", data={"card": card}).location for card in ("empty", "visa", "other")]
        self.assertEqual(answers, ["/form", "/done", "/done"])
        self.assertEqual(self.orders(), ["visa"])

    def test_a_message_of_an_error_is_no_success(self):
        answers = [self.client.post("/flash/7", data={"card": card}).location for card in ("empty", "visa", "other")]
        self.assertEqual(answers, ["/form", "/done", "/done"])
        self.assertEqual(self.orders(), ["visa"])  # whose mail couldn't be sent

    def test_after_a_declined_card_that_is_noted_another_one_is_taken(self):
        self.client.post("/flash/7", data={"card": "visa"})
        with self.app.app_context(), self.db.engine.begin() as connection:
            connection.exec_driver_sql("UPDATE onceflight_records SET expires = expires - 11000, lease_until = NULL")
        self.client.post("/flash/7", data={"card": "other"})
        self.assertEqual(self.orders(), ["visa", "other"])

    def test_two_forms_pay_by_the_method_of_a_class_once(self):
        self.assertEqual([self.post("/bill/7", key).text for key in ("1", "2")], ["paid", "paid"])
        self.assertEqual(self.orders(), ["bill 7"])

    def test_a_view_can_be_called_by_itself(self):
        with self.app.test_request_context("/cancel/7", method="POST"):
            self.assertEqual([self.app.view_functions["cancel"](7) for _ in range(2)], ["cancelled"] * 2)

    def test_another_customer_doesnt_see_the_answer(self):
        self.client.get("/order/7")
        self.client.post("/card/7", data={"card": "visa"})
        stranger = self.app.test_client()
        stranger.get("/order/7")
        answer = stranger.post("/card/7", data={"card": "visa"})
        self.assertEqual((answer.status_code, answer.location), (409, None))


class ForgedRequests(Case):
    def views(self, app):
        CSRFProtect(app)
        self.entered, self.go = threading.Event(), threading.Event()

        @app.get("/form")
        def form():
            return render_template_string("{{ csrf_token() }}")

        @app.post("/")
        @once
        def order():
            self.entered.set()
            self.go.wait(60)
            self.add()
            return "ordered"

    def test_they_order_nothing_and_a_page_that_waits_isnt_one(self):
        self.app.config["WTF_CSRF_ENABLED"] = True
        self.assertEqual(self.post().status_code, 400)
        token = self.client.get("/form").text
        other = self.app.test_client()
        other.set_cookie("session", self.client.get_cookie("session").value)
        first = Thread(self.post, csrf_token=token)
        self.entered.wait(60)
        page = self.post(client=other, accept=HTML, csrf_token=token).text
        self.go.set()
        self.assertEqual(first.result().text, "ordered")
        fields = dict(re.findall(r'name="(\w+)" value="(.*?)"', page))
        self.assertEqual(other.post("/", data=fields).text, "ordered")
        self.assertEqual(self.orders(), ["tea"])

    def test_other_entries_are_refused_though_the_check_has_read_them(self):
        self.app.config["WTF_CSRF_ENABLED"] = True
        self.go.set()
        token = self.client.get("/form").text
        statuses = [self.post(csrf_token=token, tickets=tickets).status_code for tickets in (1, 1, 2)]
        self.assertEqual(statuses, [200, 200, 422])


class Mistakes(Case):
    def test_once_above_the_route_has_no_effect(self):
        @once
        @self.app.post("/")
        def order():
            return ""

        self.app.config["PROPAGATE_EXCEPTIONS"] = True
        with self.assertRaisesRegex(RuntimeError, "write it below the decorator with the route"):
            self.app.test_client().post("/")

    def test_there_must_be_an_extension_and_a_database(self):
        def order():
            return ""

        for extension, error in ((None, r"write Idempotency\(app\)"), (Idempotency(), "has no Flask-SQLAlchemy")):
            app = Flask("other")
            app.testing = True
            app.post("/")(once(order))
            if extension is not None:
                extension.init_app(app)
            with self.assertRaisesRegex(RuntimeError, error):
                app.test_client().post("/", headers={"Idempotency-Key": "1"})

    def test_only_the_database_means_a_session_that_can_undo(self):
        """Else an order would stay after an error, and its key would be free for another one."""
        engine = create_engine("sqlite://")
        for db, terms in ((engine, {}), (scoped_session(sessionmaker(engine)), {"atomic": False})):
            app = Flask("other")
            app.testing = True
            Idempotency(app, db)
            app.post("/")(once(only_database=True, **terms)(lambda: "ordered"))
            with self.assertRaisesRegex(RuntimeError, "undoes what a view writes"):
                app.test_client().post("/", headers={"Idempotency-Key": "1"})

    def test_an_app_without_sqlalchemy_names_a_file(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        app, calls = Flask("other"), []
        Idempotency(app, f"sqlite:///{folder.name}/once.db")

        @app.post("/")
        @once
        def order():
            calls.append(1)
            return "ordered"

        answers = [app.test_client().post("/", headers={"Idempotency-Key": "1"}).text for _ in range(2)]
        self.assertEqual((answers, calls), (["ordered", "ordered"], [1]))


class Outage(unittest.TestCase):
    def test_a_database_that_is_away_is_unavailable(self):
        app = Flask("shop")
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            Idempotency(app, f"postgresql+psycopg://shop@127.0.0.1:{closed.getsockname()[1]}/shop")
            app.post("/")(once(lambda: self.fail("it ran")))
            with self.assertLogs("onceflight.sqlalchemy"):
                answer = app.test_client().post("/", headers={"Idempotency-Key": "1"})
        self.assertEqual((answer.status_code, answer.headers["Onceflight-Problem"]), (503, "unavailable"))


class OwnPage(Case):
    options = {
        "page": lambda problem: render_template_string("{{ problem.name }}: {{ problem.payment }}", problem=problem),
        "document": lambda problem: {"error": problem["status"]},
    }

    def views(self, app):
        @app.post("/")
        @once
        def order():
            raise ValueError

    def test_a_page_is_a_template_of_the_app(self):
        answers = [self.client.post("/", headers={"Accept": HTML}).text, *(it.text for it in self.twice(accept=HTML))]
        self.assertEqual(
            [answer.split(":")[0] for answer in answers], ["key-missing", "no-response", "outcome-unknown"]
        )
        self.assertEqual(self.client.post("/").json, {"error": 400})


if __name__ == "__main__":
    unittest.main()
