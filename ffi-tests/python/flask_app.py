"""A Flask app with Flask-SQLAlchemy, for the flask_*cases.py files."""

import io
import sys
import tempfile
import unittest
import uuid

import once_cases
from databases import mysql, needs_mysql, needs_postgres, postgres, repetition
from flask import (
    Flask,
    Response,
    abort,
    redirect,
    render_template,
    request,
    session,
)
from flask.views import MethodView
from flask_login import LoginManager, UserMixin, login_user
from flask_sqlalchemy import SQLAlchemy
from jinja2 import DictLoader

import onceflight.sqlalchemy
from onceflight.flask import Idempotency, once, provider_key

import support  # noqa: F401 # This puts the package on the path.
from capi import PATIENCE

HTML = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
DATABASE = {"only_database": True}
FORM_TYPE = "application/x-www-form-urlencoded"
FORM = """<form method="post">{{ idempotency_key() }}{{ idempotency_key() }}{{ form and form.hidden_tag() }}</form>
{{ form and form.email.errors }}"""


class User(UserMixin):
    def __init__(self, name):
        self.id = name


class Case(unittest.TestCase):
    """A Flask app that stores orders in the database and records charges in a list."""

    options = once_cases.OPTIONS
    engine_options = {}
    server = None

    def url(self):
        if self.server:  # Dropping the tables after each test also deletes the records.
            return self.server()
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        # On a loaded machine, concurrent views may wait for the write lock longer than the default of 5 seconds.
        return f"sqlite:///{folder.name}/shop.db?timeout={PATIENCE}"

    def setUp(self):
        self.app = app = Flask("shop", static_folder=None)
        app.jinja_loader = DictLoader({"form.html": FORM})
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


@needs_postgres
class Postgres:
    server = classmethod(postgres)


@needs_mysql
class Mysql:
    server = classmethod(mysql)


class Site(Case):
    rolls_back_on_exception = False
    respond, redirect, stream = staticmethod(Response), staticmethod(redirect), staticmethod(Response)

    def views(self, app):
        public = {"Cache-Control": "public, max-age=60, s-maxage=600", "Surrogate-Control": "max-age=600"}
        app.get("/")(lambda: (render_template("form.html"), public))
        app.get("/login/<name>", endpoint="login")(lambda name: str(login_user(User(name))))

    def serve(self, view, **policy):
        return self.serve_plain(view, once(**policy))

    def serve_plain(self, view, decorator=lambda endpoint: endpoint):
        def endpoint(number):
            return view(request.files["file"].read().decode() if request.files else request.form["what"])

        name = uuid.uuid4().hex
        self.app.post(f"/{name}/<number>", endpoint=name)(decorator(endpoint))
        return f"/{name}/7"

    def serve_methods(self, view, methods, **policy):
        name, endpoint = uuid.uuid4().hex, once(**policy)(lambda number: view("tea"))
        for method in methods:
            self.app.add_url_rule(f"/{name}/<number>", name, endpoint, methods=[method])
        return f"/{name}/7"

    def serve_class(self, view, **policy):
        class Returned(MethodView):
            @once(**policy)
            def get(self, number):
                return view("tea")

            def post(self, number):
                return view("tea")

        self.app.add_url_rule("/returned/<number>", view_func=Returned.as_view("returned"))
        return "/returned/7"

    def set_cookie(self, name, value):
        self.client.set_cookie(name, value)

    def fetch(self, method, path, headers):
        response = self.client.open(path, method=method, headers=headers)
        return response.status_code, response.headers, response.text

    def browser(self, user):
        client = self.app.test_client()
        client.get(f"/login/{user}" if user else "/")
        return client

    def send(self, path, headers, fields, file):
        files = {"file": (io.BytesIO(file), "a.txt")} if file else {}
        response = self.client.post(path, data={**fields, **files}, headers=headers)
        return response.status_code, response.headers, response.text

    def show_form(self):
        page = self.client.get("/")
        return page.headers, page.text

    def provider_key(self):
        return provider_key()

    def in_session(self):
        return session

    def deny(self):
        abort(403)

    def raise_not_found(self):
        abort(404)

    def call_operator(self, name, *arguments, **names):
        with self.app.app_context():
            result = getattr(onceflight.sqlalchemy, name)(self.db.session, *arguments, **names)
            self.db.session.commit()
        return result

    def sql(self, text):
        with self.app.app_context():
            return self.db.session.execute(self.db.text(text)).all()


def on(server, base, level=None, options=None, *, repeats=False):
    """Adds a copy of a test class that runs on a database server."""
    name = f"{base.__name__}On{server.__name__}{(level or '').title().replace(' ', '')}"
    options = {**(options or {}), **({"isolation_level": level} if level else {})}
    cls = type(name, (server, base), {"engine_options": options})
    setattr(sys.modules[base.__module__], name, repetition(cls) if repeats else cls)
