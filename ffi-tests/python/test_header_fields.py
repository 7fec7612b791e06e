"""Tests the parsers of cookies and lists, and the stored digests that depend on them."""

import re
import unittest
from pathlib import Path

from onceflight._client import policy
from onceflight._common.cookies import parse_cookies, parse_set_cookie
from onceflight._common.header_fields import members
from onceflight._http.rules import USUAL, Answer, latin, to_request
from onceflight._once.forms import private_cache_control
from onceflight._once.options import Options
from onceflight._once.readers import NO_SESSION, Reader

VECTORS = Path(__file__).parents[2] / "tests/vectors/cookie_syntax.txt"


def vectors(kind):
    """Returns the columns of each vector of one kind. Servers decode headers as Latin-1."""
    rows = [line.split("|") for line in VECTORS.read_text("latin-1").split("\n")]
    found = [columns for first, *columns in rows if first == kind]
    assert found, kind
    return found


def reader_of(cookies):
    return Reader(Options(), {"cookie": cookies}.get, NO_SESSION, has_random_key=True, has_principal=False)


class Cookies(unittest.TestCase):
    def test_cookies_match_the_vectors(self):
        for line, *expected in vectors("cookie"):
            parts = [part for cookie in parse_cookies(line) for part in (cookie.name, cookie.value)]
            self.assertEqual(parts, expected, line)

    def test_expiry_matches_the_vectors(self):
        now = int(vectors("now")[0][0])
        for kind in "expired", "live":
            for (line,) in vectors(kind):
                parsed = parse_set_cookie(line)
                self.assertEqual((parsed.cookie.name, parsed.is_expired(now)), ("id", kind == "expired"), line)

    def test_retry_may_lack_a_cookie_with_any_past_date(self):
        response = [("Set-Cookie", "cart=7; Expires=Mon, 05 Jan 2026 10:00:00 GMT")]
        stored = reader_of("visitor=1; cart=7").digests(response)
        self.assertTrue(reader_of("visitor=1").matches(stored))
        self.assertFalse(reader_of("visitor=2").matches(stored))

    def test_new_cookie_is_withheld_even_if_it_has_expired_since(self):
        created = ("Set-Cookie", "sid=ada; Expires=Mon, 05 Jan 2026 10:00:00 GMT")
        deleted = ("Set-Cookie", "cart=gone; Expires=Thu, 01 Jan 1970 00:00:00 GMT")
        self.assertEqual(reader_of("lang=en").withhold_new_cookies([created, deleted]), [deleted])


class Lists(unittest.TestCase):
    def test_only_a_closed_quoted_string_protects_commas(self):
        for line, expected in [
            ("", []),
            (" a ,,\tb, ", ["a", "b"]),
            ('a="1, 2", b', ['a="1, 2"', "b"]),
            (r'a="1\", 2", b', [r'a="1\", 2"', "b"]),
            (r'a="1\\", b', [r'a="1\\"', "b"]),
            ('a="1, b', ['a="1', "b"]),
        ]:
            self.assertEqual(members(line), expected, line)

    def test_private_may_name_headers(self):
        self.assertTrue(policy.is_private(b'max-age=9, Private="set-cookie"'))
        self.assertEqual(private_cache_control('private="a, b", max-age=9'), "private, max-age=9")


class StoredDigests(unittest.TestCase):
    """Existing records have these digests, so the expected values must never change."""

    COOKIES = 'b = 1 ;; bare; =x; _ga; _gid =1; a="1;2"; b=1; empty=; gone=1; ville=l\xc3\xa0'
    RESPONSE = [
        ("Set-Cookie", "new = 2 ; Path=/"),
        ("Set-Cookie", "other"),
        ("Set-Cookie", 'quoted=""'),
        ("Set-Cookie", "gone=1; expires=Thu, 01-Jan-1970 00:00:01 GMT"),
    ]

    def test_digests_of_once(self):
        expected = [
            "6e06f58e05cc23ea6c112fa2c68eb8a3",
            "007ceeadf7e6896b76d9816d958c687a",
            "headers:b613679a0814d9ec772f95d778c35fc5",
            "gateway:b613679a0814d9ec772f95d778c35fc5",
            "guest:89e19ea97a5a26c6ff13d9768882316e",
            "guest:ce767167a12036748ce742597d69b249",
        ]
        self.assertEqual(reader_of(self.COOKIES).digests(self.RESPONSE), expected)

    def test_reader_mark_of_the_library(self):
        key = b"00000000-0000-4000-8000-000000000000"
        request = to_request("POST", key=key, host=b"shop", path=b"/", cookie=latin(self.COOKIES))
        self.assertEqual(Options().rules.identify(request).reader, "0053a2c847a337183c1023926b280c120e")

    def test_credentials_mark_of_the_library(self):
        request = to_request("POST", cookie=latin(self.COOKIES), headers=b'x-api-key: "a, b",, c\r\n')
        answer = Answer(200, self.RESPONSE, b"")
        record = Options().rules.classify(request, answer, is_whole=True, keep=USUAL, signs=0).data
        digests = re.findall(rb"credentials executed (\w{32}) (\w{32})", record)
        self.assertEqual(digests, [(b"3ab18b88a1e796561a0cb6721d69a25d", b"e1c4a01e78568624dfe5aa11a012838b")])
