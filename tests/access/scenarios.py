"""The pairs of requests that every server receives. Ada sends the first one, and both have the same key."""

from __future__ import annotations

from typing import NamedTuple

ADA = "a" * 32
BOB = "b" * 32
COMMON = "c" * 32
PASSWORD = {"Authorization": "Basic c2hvcDp0ZWE="}
TOKEN = {"Authorization": f"Bearer {COMMON}"}
ACCOUNT = {"X-Account": "7"}
CONSENT = {"Cookie": "consent=necessary-statistics"}
PAYLOAD = "tea"


class Scenario(NamedTuple):
    first_headers: dict[str, str]
    second_headers: dict[str, str]
    second_payload: str = PAYLOAD


def same(headers, second_payload=PAYLOAD):
    return Scenario(headers, headers, second_payload)


def differing(header, first, second, common=()):
    return Scenario({**dict(common), header: first}, {**dict(common), header: second})


def differing_cookie(name, common=()):
    return differing("Cookie", f"{name}={ADA}", f"{name}={BOB}", common)


CUSTOMERS = {
    "Bob has his own bearer token": differing("Authorization", "Bearer ada", "Bearer bob"),
    "Bob has his own API key": differing("X-API-Key", ADA, BOB),
    "Bob has his own login cookie": differing_cookie("sid"),
    "Bob has his own cart cookie": differing_cookie("cart"),
    "Bob has his own CSRF cookie of Django": differing_cookie("csrftoken"),
    "Bob has his own token in an unlisted header": differing("X-Partner-Key", ADA, BOB),
    "Bob has an API key, and Ada has none": Scenario({}, {"X-API-Key": BOB}),
    "Bob has no API key, and Ada has one": Scenario({"X-API-Key": ADA}, {}),
    "Bob has the same Basic password, and his own login cookie": differing_cookie("sid", PASSWORD),
    "Bob has the same bearer token, and his own login cookie": differing_cookie("sid", TOKEN),
    "Bob has the same bearer token, and his own X-Token": differing("X-Token", ADA, BOB, TOKEN),
    "Bob has the same account, and his own bearer token": differing("Authorization", "Bearer 1", "Bearer 2", ACCOUNT),
    "Bob and Ada have no cookie": same({}),
    "Bob has the same language cookie": same({"Cookie": "lang=de"}),
    "Bob has the same cookie of a load balancer": same({"Cookie": f"ARRAffinity={COMMON}"}),
    "Bob has the same consent cookie": same(CONSENT),
    "Bob has the same placeholder in the new cookie": same({"Cookie": "customer=none"}),
    "Bob has the same Basic password and language cookie": same({"Cookie": "lang=de", **PASSWORD}),
    "Bob has the same consent cookie, and another payload": same(CONSENT, "coffee"),
    "Bob has the same placeholder in the new cookie, and another payload": same({"Cookie": "customer=none"}, "coffee"),
}
RETRIES = {
    "Ada retries without any cookie": same({}),
    "Ada retries with the same bearer token": same(TOKEN),
    "Ada retries with the same API key": same({"X-API-Key": ADA}),
    "Ada retries with the same login cookie": same({"Cookie": f"sid={ADA}"}),
    "Ada retries with the same cart cookie": same({"Cookie": f"cart={ADA}"}),
    "Ada retries with the same CSRF cookie of Django": same({"Cookie": f"csrftoken={ADA}"}),
    "Ada retries with the same language cookie": same({"Cookie": "lang=de"}),
    "Ada retries with the same Basic password and login cookie": same({"Cookie": f"sid={ADA}", **PASSWORD}),
    "Ada retries with her first X-Token": Scenario({}, {"X-Token": ADA}),
    "Ada retries with a new bearer token": differing("Authorization", "Bearer 1", "Bearer 2"),
    "Ada retries with the same login cookie, and a new theme cookie": differing(
        "Cookie", f"sid={ADA}; theme=1", f"sid={ADA}; theme=2"
    ),
    "Ada retries with the same login cookie, and a new cookie of a load balancer": differing(
        "Cookie", f"sid={ADA}; AWSALB=1", f"sid={ADA}; AWSALB=2"
    ),
    "Ada retries with the same Basic password, and a new cookie": differing_cookie("JSESSIONID", PASSWORD),
    "Ada retries with the same bearer token, and a new cookie": differing_cookie("JSESSIONID", TOKEN),
    "Ada retries with the same bearer token, and a new X-Token": differing("X-Token", "1", "2", TOKEN),
    "Ada retries with the same login cookie, and a new X-Token": differing(
        "X-Token", "1", "2", {"Cookie": f"sid={ADA}"}
    ),
    "Ada retries with the same account, and a new bearer token": differing(
        "Authorization", "Bearer 1", "Bearer 2", ACCOUNT
    ),
}
SCENARIOS = {**CUSTOMERS, **RETRIES}
