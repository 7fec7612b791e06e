"""Kills the workers of the Django example under load. The single-process tests are in django_cases.py."""

import http.cookiejar
import os
import re
import subprocess
import time
import unittest
import urllib.error
import urllib.parse
import urllib.request
from collections import Counter
from pathlib import Path

import wsgi_servers

from capi import LIBRARY
from stores import SERVERS, Sqlite
from support import PATIENCE, ROOT, Thread

HERE = Path(__file__).resolve().parent
PATH = f"{ROOT / 'python'}:{HERE}:{ROOT / 'examples' / 'django_shop'}"
COMMAND = ["-m", "gunicorn", "--bind", "127.0.0.1:0", "--workers", "2", "shop.wsgi:application"]
ORDERS = 10


def django(*arguments, **settings):
    environment = {**os.environ, "ONCEFLIGHT_LIBRARY": LIBRARY, "PYTHONPATH": PATH, **settings}
    command = [wsgi_servers.python(), "-m", "django", *arguments]
    return subprocess.run(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=10 * PATIENCE
    )


def hidden_fields(page):
    return dict(re.findall(r'<input type="hidden" name="(.*?)" value="(.*?)"', page))


class Browser:
    """A client that stores cookies, submits forms, and repeats a request after a broken connection."""

    def __init__(self, address):
        jar = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
        self.opener = urllib.request.build_opener(jar)
        self.opener.addheaders = [("Accept", "text/html")]
        self.url = f"http://{address}/"

    def open(self, path, fields=None):
        """Returns the status and the page."""
        self.url = urllib.parse.urljoin(self.url, path)
        data = None if fields is None else urllib.parse.urlencode(fields).encode()
        deadline = time.monotonic() + PATIENCE
        while True:
            try:
                with self.opener.open(self.url, data, timeout=PATIENCE) as response:
                    self.url = response.url
                    return response.status, response.read().decode()
            except urllib.error.HTTPError as error:
                return error.code, error.read().decode()
            except OSError:  # The worker has died.
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.01)

    def send(self, page, **fields):
        """Submits the page's form, and retries for as long as the response asks the customer to wait."""
        action = re.search(r'<form method="post"(?: action="(.*?)")?', page)[1] or ""
        fields = {**hidden_fields(page), **fields}
        deadline = time.monotonic() + PATIENCE
        while True:
            status, body = self.open(action, fields)
            must_wait = status == 503 or status == 409 and "Wait a few seconds" in body
            if not must_wait or time.monotonic() > deadline:
                return status, body
            # A page without a polling form asks the customer to submit the same form again.
            fields = hidden_fields(body) or fields
            time.sleep(0.05)


# Another connection commits between the first read and the first write of a short transaction.
READ_THEN_WRITE = """
import os, sqlite3
from onceflight.django.database import DjangoDatabase

other = sqlite3.connect(os.environ["SHOP_DATABASE"], isolation_level=None)
other.executescript("PRAGMA journal_mode = WAL; CREATE TABLE writers (name)")

def use(records):
    records.execute("SELECT * FROM writers", {})
    other.execute("INSERT INTO writers VALUES ('other')")
    records.execute("INSERT INTO writers VALUES ('claim')", {})

DjangoDatabase().transact(use)
print("writers:", *(name for name, in other.execute("SELECT * FROM writers")))
"""


class SqliteFile(Sqlite, unittest.TestCase):
    def test_concurrent_write_does_not_fail_a_claim(self):
        done = django(
            "shell", "--settings=django_site", "-c", f"exec({READ_THEN_WRITE!r}, {{}})", SHOP_DATABASE=self.path
        )
        self.assertIn("writers: other claim", done.stdout)


class Shops(Sqlite):
    def shop(self, **settings):
        """Lets customers pay while workers die.

        Returns the number of charges for each order, and each order's final status and whether it is paid.
        """
        charges = Path(self.path).with_name("charges.txt")
        charges.touch()
        settings = {
            "DJANGO_SETTINGS_MODULE": "django_crashes",
            "SHOP_DATABASE": self.path,
            "SHOP_CHARGES": str(charges),
            "SHOP_BANK_SECONDS": "0.01",
            **settings,
        }
        server = wsgi_servers.Server(
            [*COMMAND[:-1], "--preload", "crash_harness:django_shop()"], **settings, PYTHONPATH=PATH
        )
        self.addCleanup(server.close)

        def customer():
            browser = Browser(server.address)
            _, page = browser.send(browser.open("/")[1], books=1, email="a@example.com")
            order = int(re.search(r"Order (\d+)", page)[1])
            status, _ = browser.send(page, card="4242")
            if status == 500:  # The page asks the customer to look at the order, which shows a new form.
                status, _ = browser.send(browser.open(f"/orders/{order}/")[1], card="4242")
            return order, (status, "Paid" in browser.open(f"/orders/{order}/")[1])

        threads = [Thread(customer) for _ in range(ORDERS)]
        outcomes = dict(thread.result() for thread in threads)
        return Counter(int(line.split()[1]) for line in charges.read_text().splitlines()), outcomes


class KilledWorkers(Shops, unittest.TestCase):
    def check(self, **settings):
        charged, outcomes = self.shop(**settings)
        orders = range(1, ORDERS + 1)
        self.assertEqual((charged, outcomes), (dict.fromkeys(orders, 1), dict.fromkeys(orders, (200, True))))

    def test_each_order_is_paid_and_charged_once(self):
        self.check()

    def test_without_provider_keys_a_crash_blocks_the_order(self):
        charged, outcomes = self.shop(SHOP_BANK="without keys")
        self.assertEqual(sorted(outcomes), list(range(1, ORDERS + 1)), "each customer has one order")
        for order, (status, is_paid) in outcomes.items():
            # A crash between the claim and the commit leaves an unknown outcome. All other orders are paid.
            expected = (409, False) if order % 5 in (1, 2, 3) else (200, True)
            self.assertEqual((status, is_paid), expected, f"order {order}")
            self.assertEqual(charged[order], 0 if order % 5 == 1 else 1, f"order {order}")

    @unittest.skipUnless("Postgres" in SERVERS, "no Postgres")
    def test_on_postgres(self):
        name = f"shop_{self.key()}"
        url = urllib.parse.urlsplit(SERVERS["Postgres"])
        make = f"import psycopg; psycopg.connect({url.geturl()!r}, autocommit=True).execute('CREATE DATABASE {name}')"
        subprocess.run([wsgi_servers.python(), "-c", make], check=True)
        self.check(DJANGO_SITE_POSTGRES=url._replace(path=f"/{name}").geturl())

    @unittest.skipUnless("Mysql" in SERVERS, "no MariaDB")
    def test_on_mysql(self):
        name = f"shop_{self.key()}"
        url = urllib.parse.urlsplit(SERVERS["Mysql"])
        address = f"host={url.hostname!r}, port={url.port}, user={url.username!r}"
        make = f"import MySQLdb; MySQLdb.connect({address}).cursor().execute('CREATE DATABASE {name}')"
        subprocess.run([wsgi_servers.python(), "-c", make], check=True)
        self.check(DJANGO_SITE_MYSQL=url._replace(path=f"/{name}").geturl())


class Mutations(Shops, unittest.TestCase):
    """Shows that the crash tests fail if a guarantee is removed."""

    def test_without_onceflight_orders_are_charged_twice(self):
        charged, _ = self.shop(DJANGO_SITE_BROKEN="once")
        self.assertIn(2, charged.values())

    def test_a_separately_committed_response_gets_lost(self):
        _, outcomes = self.shop(DJANGO_SITE_BROKEN="together", SHOP_BANK="without keys")
        self.assertIn((409, True), outcomes.values())


if __name__ == "__main__":
    unittest.main()
