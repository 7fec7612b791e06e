"""Tests which callers share a stored response in the HTTP middlewares, and the options that change this."""

import json
import unittest

import test_asgi
import test_wsgi

from onceflight import InvalidArgument, Table, Unknown, asgi
from onceflight.wsgi import Keep


class ResponseOwnership(test_wsgi.Case):
    def test_guests_response_is_not_replayed_to_users(self):
        served = self.idempotency(test_wsgi.App())
        bodies = [self.ask(served, **({"REMOTE_USER": name} if name else {})).body for name in ("", "ada", "bob", "")]
        self.assertEqual(bodies, [b"execution 1", b"execution 2", b"execution 3", b"execution 1"])

    def test_guests_response_is_replayed_only_to_the_same_cookies(self):
        served = self.idempotency(test_wsgi.App(headers=[("Set-Cookie", "session=1")]))
        self.ask(served, HTTP_COOKIE="cart=7; _ga=1")
        for cookies, expected in [
            ("_ga=2; cart=7", (True, "session=1")),
            ("cart=8", (False, None)),
            ("", (False, None)),
        ]:
            response = self.ask(served, HTTP_COOKIE=cookies)
            self.assertEqual((response.replayed, response.header("Set-Cookie")), expected, cookies)
            self.assertEqual(b"carried-out" in response.body, not response.replayed, cookies)

    def test_each_host_has_its_own_keys(self):
        hosts = ["bakery.example", "florist.example", "www.Bakery.example:443", "bakery.example:8000"]

        def executions(**options):
            served = self.idempotency(test_wsgi.App(), **options)
            self.sent_key += "1"
            return [self.ask(served, HTTP_HOST=host).body[-1:] for host in hosts]

        self.assertEqual(executions(), [b"1", b"2", b"1", b"3"])
        self.assertEqual(executions(aliases=["florist.example", "bakery.example"]), [b"1", b"1", b"1", b"2"])
        self.assertEqual(executions(aliases=["*"]), [b"1"] * 4)

    def test_forwarded_host_selects_the_keys(self):
        served = self.idempotency(test_wsgi.App())
        shops = ["bakery.example", "florist.example", "bakery.example"]
        forwarded = [self.ask(served, HTTP_HOST="127.0.0.1:8000", HTTP_X_FORWARDED_HOST=shop) for shop in shops]
        self.assertEqual([response.body[-1:] for response in forwarded], [b"1", b"2", b"1"])

    def test_x_idempotency_key_is_an_alternative_header(self):
        served = self.idempotency(test_wsgi.App())
        self.assertEqual(self.ask(served, key=None, HTTP_X_IDEMPOTENCY_KEY="7").body, b"execution 1")
        self.assertTrue(self.ask(served, key="7").replayed)
        self.assertTrue(self.ask(served, key="7", HTTP_X_IDEMPOTENCY_KEY="7").replayed)
        self.assertEqual(self.ask(served, key="7", HTTP_X_IDEMPOTENCY_KEY="8").problem, "key-invalid")


class StoredResponses(test_wsgi.Case):
    def is_replayed(self, status, *headers, body=b"", payload=b"payload", **options):
        """Returns whether a retry gets this response as a replay."""
        served = self.idempotency(test_wsgi.App(status, headers, body), **options)
        self.sent_key += "1"
        return [self.ask(served, body=payload, CONTENT_TYPE="application/json").replayed for _ in range(2)][1]

    def test_redirect_to_a_login_page_is_not_stored(self):
        custom = ("302 Found", ("Location", "/members/enter?next=/pay"))
        self.assertTrue(self.is_replayed(*custom))
        for pages in (["enter"], ["/members/enter"]):
            self.assertFalse(self.is_replayed(*custom, login_pages=pages))
        usual = ("302 Found", ("Location", "/login?next=/pay"))
        self.assertEqual([self.is_replayed(*usual), self.is_replayed(*usual, login_pages=[])], [False, True])

    def test_replay_all_stores_every_status(self):
        for status in ("402 Declined", "500 Broke", "307 Elsewhere"):
            self.assertEqual([self.is_replayed(status), self.is_replayed(status, replay_all=True)], [False, True])

    def test_keep_for_one_status_leaves_the_others_unchanged(self):
        """A GraphQL error with status 200 must still release the key."""

        def keep(status):
            return Keep.RESPONSE if status == 500 else Keep.usual(status)

        graphql_error = {"body": b'{"errors": [{}]}', "payload": json.dumps({"query": "mutation { pay }"}).encode()}
        self.assertFalse(self.is_replayed("200 OK", keep=keep, **graphql_error))
        self.assertTrue(self.is_replayed("500 Broke", keep=keep))


class Operators(test_asgi.Case):
    def test_name_of_accepts_a_user_or_its_identity(self):
        """The user is the object that an authentication middleware has put into the ASGI scope."""

        class User:
            is_authenticated = True

            def __init__(self, **known):
                self.__dict__.update(known)

        served = self.idempotency(test_asgi.App())
        for user, names in [
            (User(username="ada"), ["ada", "username ada"]),
            (User(pk=7), [7, "pk 7"]),
            (User(identity="ada@shop.example"), ["identity ada@shop.example"]),
        ]:
            principal = asgi.user({"user": user, "headers": []})
            for name in [user, *names]:
                found = served.name_of("1", "/pay", user=name)
                self.assertEqual(found, served.name_of("1", "/pay", principal=principal), name)


class AtMostOnce(unittest.TestCase):
    def test_abandoned_key_is_blocked(self):
        for options in ({"at_most_once": True}, {"on_lease_expired": "hold"}):
            with Table(completed_ttl=60, **options) as table:
                table.begin("pay").abandon()
                with self.assertRaises(Unknown):
                    table.begin("pay")
                table.begin("pay", recover=True).complete()
        with Table(at_most_once=False) as table:
            table.begin("pay").abandon()
            table.begin("pay").complete()

    def test_at_most_once_with_take_over_is_rejected(self):
        with self.assertRaisesRegex(InvalidArgument, "at_most_once"):
            Table(at_most_once=True, on_lease_expired="take_over")


if __name__ == "__main__":
    unittest.main()
