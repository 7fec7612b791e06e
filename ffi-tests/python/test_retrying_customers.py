"""200 retrying customers pay in each example application, while workers are killed and the bank loses responses.

After a lost response, a third of them resend the request, a third reload the form, and a third also change their
card. `pytest --all` runs this file. `crash_harness.Unreliable` is the bank.
"""

import base64
import http.client
import http.cookiejar
import itertools
import json
import re
import sqlite3
import time
import unittest
import urllib.error
import urllib.parse
import urllib.request
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import crash_harness
from test_django import PATH
from test_servers import ProcessCase

from onceflight._once import recovery
from onceflight._once.records import Records

from stores import ALL, PATIENCE

CONCURRENCY = 8
DECLINED, GOOD = "0000", "4242"
MAX_FINAL_RESPONSES = 10
"""An order counts as stuck if it is still unpaid after this many final responses."""
ASKS_TO_PAY_AGAIN = re.compile("has declined|could not confirm")


class Client:
    def __init__(self, port):
        self.url = f"http://127.0.0.1:{port}"
        cookies = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), cookies)

    def send_until_final(self, path, request=lambda: (None, {})):
        """Sends the body and headers that `request()` returns until the response is final, and returns its text."""
        deadline = time.monotonic() + 4 * PATIENCE
        while time.monotonic() < deadline:
            try:
                with self.opener.open(
                    urllib.request.Request(self.url + path, *request()), timeout=PATIENCE
                ) as response:
                    return response.read().decode()
            except urllib.error.HTTPError as error:
                if error.code < 500 and error.headers["Onceflight-Problem"] != "in-progress":
                    return error.read().decode()
            except (OSError, http.client.HTTPException):  # The worker was killed.
                pass
            time.sleep(0.1)
        raise AssertionError(f"{path} never got a final response")

    def post(self, path, request, *, is_new_each_time):
        """Retries either the same request, or a new one with a new key, as after reloading the form."""
        first = request()
        return self.send_until_final(path, request if is_new_each_time else lambda: first)

    def form(self, path, **fields):
        hidden = dict(re.findall(r'<input type="hidden" name="(.*?)" value="(.*?)"', self.send_until_final(path)))
        return urllib.parse.urlencode({**hidden, **fields}).encode(), {}


@unittest.skipUnless(ALL, "takes minutes; needs pytest --all")
class Shop(ProcessCase):
    def run_customers(self, count, bank):
        """Returns the number of charges for each order."""
        self.port, self.database, charges = (
            crash_harness.free_port(),
            self.folder / "shop.db",
            self.folder / "charges.txt",
        )
        self.serve(SHOP_CHARGES=str(charges), SHOP_BANK=bank, SHOP_BANK_SECONDS="0.02")

        charges.touch()
        self.misinformed = []

        def charged():
            return Counter(int(line.split()[1]) for line in charges.read_text().splitlines())

        def customer(_):
            client = Client(self.port)
            order = self.order(client)
            if order % 5 == 0:
                self.pay(client, order, lambda: DECLINED, is_new_each_time=False)
            tokens = (f"{GOOD}-{number}" for number in itertools.count())
            card = (lambda: next(tokens)) if order % 3 == 0 else (lambda: GOOD)
            for _ in range(MAX_FINAL_RESPONSES):
                page = self.pay(client, order, card, is_new_each_time=order % 3 != 1)
                if "R-" in page:
                    break
                # A customer who gave up here would have a charge without an order.
                if ASKS_TO_PAY_AGAIN.search(page) and charged()[order]:
                    self.misinformed.append(order)
            return page

        with ThreadPoolExecutor(CONCURRENCY) as pool:
            self.last_pages = list(pool.map(customer, range(count)))
        return charged()

    def gunicorn(self, app, **settings):
        command = (
            f"python -m gunicorn --preload --bind 127.0.0.1:{self.port} --workers 3 --threads 3 crash_harness:{app}()"
        )
        self.start(*command.split(), **settings)

    def test_every_order_is_paid_and_charged_once(self):
        charged, orders = self.run_customers(200, "unreliable"), list(range(1, 201))
        self.assertEqual(charged, dict.fromkeys(orders, 1))
        self.assertEqual([page for page in self.last_pages if "R-" not in page], [], "everybody sees a receipt")
        self.assertEqual(self.misinformed, [], "nobody who was charged is told otherwise")
        self.assertEqual(len(list(self.folder.glob("killed at *"))), 20)
        with closing(sqlite3.connect(self.database)) as connection:
            self.assertEqual(connection.execute(self.PAYMENTS).fetchall(), [(order, 1) for order in orders])
            records = Records("sqlite", lambda sql, values: connection.execute(sql, values).fetchall())
            self.assertEqual(recovery.unknown_outcomes(records, str(self.database), 0), [])


class Django(Shop):
    PAYMENTS = "SELECT id, (SELECT count(*) FROM shop_payment WHERE order_id = o.id) FROM shop_order AS o ORDER BY id"

    def serve(self, **settings):
        site = {"DJANGO_SETTINGS_MODULE": "django_crashes", "SHOP_DATABASE": str(self.database), "PYTHONPATH": PATH}
        self.gunicorn("django_shop", **site, **settings)

    def order(self, client):
        page = client.post("/", lambda: client.form("/", books=1, email="a@example.com"), is_new_each_time=False)
        return int(re.search(r"Order (\d+)", page)[1])

    def pay(self, client, order, card, **options):
        # The hidden fields come from the front page, because the page of an order loses its form once it is paid.
        return client.post(f"/orders/{order}/pay/", lambda: client.form("/", card=card()), **options)


class Flask(Shop):
    PAYMENTS = "SELECT id, receipt IS NOT NULL FROM orders ORDER BY id"

    def serve(self, **settings):
        self.gunicorn("flask_site", FLASK_SQLALCHEMY_DATABASE_URI=f"sqlite:///{self.database}", **settings)

    def order(self, client):
        page = client.post("/", lambda: client.form("/", tickets=1), is_new_each_time=False)
        return int(re.search(r"Order (\d+)", page)[1])

    def pay(self, client, order, card, **options):
        return client.post(f"/orders/{order}/pay", lambda: client.form(f"/orders/{order}", card=card()), **options)

    def test_without_the_look_up_another_card_is_charged_too(self):
        """Shows that the faults of these tests can cause a double charge."""
        self.assertGreater(self.run_customers(5, "unreliable, without look-up")[3], 1)
        self.assertIn(3, self.misinformed)


class FastApi(Shop):
    PAYMENTS = Flask.PAYMENTS

    def serve(self, **settings):
        settings["DATABASE_URL"] = f"sqlite:///{self.database}"
        # Loading the app creates the tables.
        self.start("python", "-c", "import crash_harness; crash_harness.fastapi_orders()", **settings).wait()
        command = f"python -m uvicorn --port {self.port} --workers 3 --factory crash_harness:fastapi_orders"
        self.start(*command.split(), **settings)

    def request(self, **fields):
        ada = "Basic " + base64.b64encode(b"ada:tea").decode()
        headers = {"Authorization": ada, "Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4())}
        return json.dumps(fields).encode(), headers

    def order(self, client):
        return json.loads(client.post("/orders", lambda: self.request(article="lamp"), is_new_each_time=False))["order"]

    def pay(self, client, order, card, **options):
        return client.post(f"/orders/{order}/pay", lambda: self.request(card=card()), **options)


del Shop

if __name__ == "__main__":
    unittest.main()
