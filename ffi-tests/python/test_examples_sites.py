"""Runs the Python example sites through a long outage of their stores, and restarts them on their data."""

import re
import shutil
import sqlite3
import sys
from contextlib import ExitStack, closing

import httpx
import pytest
from recipe_programs import RecipeTest, free_port, poll
from recipe_text import EXAMPLES

from support import PATIENCE

pytestmark = pytest.mark.nightly

CARD = {"card": "4242"}
# A developer's environment must not point the examples at a real database.
DEFAULT_DATABASES = ["--unset=DATABASE_URL", "--unset=SHOP_DATABASE", "--unset=FLASK_SQLALCHEMY_DATABASE_URI"]
HIDDEN_FIELD = re.compile(r'type="hidden" name="(.*?)" value="(.*?)"')


class Site:
    """A copy of an example, and its client. A subclass names the `example`, and the `server` that runs it."""

    def __init__(self, test):
        self.test = test
        self.folder = test.folder / self.example
        local_data = shutil.ignore_patterns("*.db*", "*.sqlite3*", "charges*")
        shutil.copytree(EXAMPLES / self.example, self.folder, ignore=local_data)
        self.charges = self.folder / "charges.txt"
        self.client = httpx.Client(auth=("ada", "tea"), timeout=2 * PATIENCE, trust_env=False)
        test.addCleanup(self.client.close)
        self.start()

    def python(self, *arguments):
        variables = [f"SHOP_CHARGES={self.charges}", "SHOP_BANK_SECONDS=0", f"DASHBOARD_STORE={self.test.store_url}"]
        return self.test.spawn(["env", "-C", self.folder, *DEFAULT_DATABASES, *variables, sys.executable, *arguments])

    def start(self):
        port = free_port()
        self.worker = self.python("-m", *self.server.format(port=port).split()).wait_for_port(port)
        self.client.base_url = f"http://127.0.0.1:{port}"

    def restart(self):
        self.worker.kill()
        self.start()

    def submit(self, path, fields):
        """Posts a form, with the hidden fields of a new start page."""
        hidden = dict(HIDDEN_FIELD.findall(self.client.get("/").text))
        return self.client.post(path, data={**hidden, **fields})


class DjangoShop(Site):
    example = "django_shop"
    server = "gunicorn --bind 127.0.0.1:{port} --threads 2 shop.wsgi"
    database = "db.sqlite3"
    paid_status = 302

    def start(self):
        self.python("manage.py", "migrate").finish()
        super().start()

    def order(self):
        return self.submit("/", {"books": 1, "email": "ada@shop.example"})

    def pay(self):
        return self.submit("/orders/1/pay/", CARD)


class FlaskSite(Site):
    example = "flask_site"
    server = "gunicorn --bind 127.0.0.1:{port} --threads 2 app:app"
    database = "instance/tickets.db"
    paid_status = 302

    def order(self):
        return self.submit("/", {"tickets": 1})

    def pay(self):
        return self.submit("/orders/1/pay", CARD)


class FastapiOrders(Site):
    example = "fastapi_orders"
    server = "uvicorn --port {port} main:app"
    database = "orders.db"
    paid_status = 200

    def order(self):
        return self.client.post("/orders", json={"article": "lamp"}, headers={"Idempotency-Key": "1"})

    def pay(self):
        return self.client.post("/orders/1/pay", json=CARD)


class Dashboard(Site):
    example = "dashboard"
    server = "gunicorn --bind 127.0.0.1:{port} --threads 2 dashboard:app"


class Sites(RecipeTest):
    def test_sites_continue_after_a_long_outage_and_a_restart(self):
        """All sites share one outage, because it takes minutes."""
        self.start_store("redis")
        dashboard = Dashboard(self)
        sales = dashboard.client.get("/sales/north").json()
        shops = [DjangoShop(self), FlaskSite(self), FastapiOrders(self)]
        for shop in shops:
            self.assertLess(shop.order().status_code, 400, shop.example)

        with ExitStack() as locks, self.long_outage():
            for shop in shops:
                database = sqlite3.connect(shop.folder / shop.database, timeout=PATIENCE)
                locks.enter_context(closing(database)).execute("BEGIN IMMEDIATE")
            dashboard.client.get("/sales/south")
            for shop in shops:
                self.assertEqual((shop.pay().status_code, shop.charges.exists()), (503, False), shop.example)

        poll(lambda: dashboard.client.get("/sales/south").is_success, "the dashboard's recovery")
        dashboard.restart()
        self.assertEqual(dashboard.client.get("/sales/north").json(), sales)
        for shop in shops:
            self.assertEqual(shop.pay().status_code, shop.paid_status, shop.example)
            shop.restart()
            self.assertEqual(shop.pay().status_code, shop.paid_status, shop.example)
            self.assertEqual(len(shop.charges.read_text().splitlines()), 1, shop.example)
