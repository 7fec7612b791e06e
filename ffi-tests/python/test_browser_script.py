"""Tests examples/form_key.js in a real browser. `make nightly` runs this file."""

import threading
import unittest
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import chromium
from recipe_text import example

SCRIPT = example("form_key.js")
# WordPress forms have a field that shadows `form.action`.
FIELDS = '<input type="hidden" name="action" value="order"><button>Pay</button>'


def form(text):
    return f'<form id="form" action="/orders">{text} {FIELDS}</form><script>{SCRIPT}</script>'


class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/":
            self.server.shown += 1
            self.respond(200, form(f"Form {self.server.shown}"))
        else:
            self.respond(200, "Thank you")

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.keys.append(self.headers["Idempotency-Key"])
        if self.server.behaviour == "declined":
            self.respond(422, form("This card was declined"))
        elif isinstance(self.server.behaviour, tuple):
            status, page, headers = self.server.behaviour
            self.respond(status, page, **headers)
        elif self.server.behaviour == "reused":
            self.respond(422, "This form was sent before", **{"Onceflight-Problem": "key-reused"})
        elif self.server.behaviour == "carried out" and len(set(self.server.keys)) == 1:
            self.respond(409, "This was carried out", **{"Onceflight-Problem": "carried-out"})
        elif self.server.behaviour in ("paid", "carried out") and self.path == "/orders":
            self.respond(303, "", Location="/thanks")
        # In any other case the response is lost.

    def respond(self, status, page, **headers):
        self.send_response(status)
        for name, value in {"Content-Type": "text/html", **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(page.encode())

    def log_message(self, *_):
        pass


@unittest.skipUnless(chromium.PROGRAM, "no Chromium")
class Customers(unittest.TestCase):
    def setUp(self):
        self.shop = ThreadingHTTPServer(("127.0.0.1", 0), Shop)
        self.shop.shown, self.shop.keys = 0, []
        threading.Thread(target=self.shop.serve_forever, daemon=True).start()
        self.addCleanup(self.shop.server_close)
        self.addCleanup(self.shop.shutdown)
        self.browser = chromium.Browser()
        self.addCleanup(self.browser.close)

    def pay(self, behaviour, expected_text):
        """Submits the form, waits for a text, and returns the keys that the shop received."""
        self.shop.behaviour, self.shop.keys = behaviour, []
        self.browser.click()
        self.browser.until(expected_text)
        return set(self.shop.keys)

    def test_an_order_keeps_its_key_until_its_outcome_is_shown(self):
        """A customer who gets no response and reloads the page must not order twice."""
        url = f"http://127.0.0.1:{self.shop.server_port}/"
        self.browser.open(url, "Form 1")
        keys = self.pay("nothing", "There is no answer yet")
        self.browser.run("location.reload()")
        self.browser.until("Form 2")
        keys |= self.pay("declined", "This card was declined")
        keys |= self.pay("paid", "Thank you")
        self.assertEqual(len(keys), 1)
        self.assertEqual(uuid.UUID(*keys).version, 4)
        self.browser.open(url, "Form 3")
        self.assertTrue(keys.isdisjoint(self.pay("paid", "Thank you")))

    def test_only_in_progress_asks_the_customer_to_send_again(self):
        url = f"http://127.0.0.1:{self.shop.server_port}/"
        self.browser.open(url, "Form")
        keys = self.pay((409, "Working", {"Onceflight-Problem": "in-progress"}), "There is no answer yet")
        for status, problem in (409, ""), (409, "outcome-unknown"), (500, "no-response"), (409, "response-not-kept"):
            self.browser.open(url, f"Form {self.shop.shown + 1}")
            keys |= self.pay((status, "The shop's page", {"Onceflight-Problem": problem}), "The shop's page")
        self.assertEqual(len(keys), 1)
        self.browser.open(url, f"Form {self.shop.shown + 1}")
        self.assertTrue(keys.isdisjoint(self.pay("paid", "Thank you")), "response-not-kept has finished the order")

    def test_a_response_that_isnt_html_is_shown_as_text(self):
        self.browser.open(f"http://127.0.0.1:{self.shop.server_port}/", "Form 1")
        text = '{"detail": "<b>taken</b> &amp;"}'
        self.assertEqual(len(self.pay((409, text, {"Content-Type": "application/json"}), text)), 1)

    def test_a_changed_payload_gets_a_new_key_only_after_confirmation(self):
        self.browser.open(f"http://127.0.0.1:{self.shop.server_port}/", "Form 1")
        self.browser.run("replies = [true, false]; confirm = () => replies.shift()")
        self.assertEqual(len(self.pay("reused", "This form was sent before")), 2, "a new key only after a yes")

    def test_an_executed_request_can_be_sent_as_a_new_order(self):
        self.browser.open(f"http://127.0.0.1:{self.shop.server_port}/", "Form 1")
        self.browser.run("confirm = question => question.includes('carried out')")
        self.assertEqual(len(self.pay("carried out", "Thank you")), 2)


if __name__ == "__main__":
    unittest.main()
