"""The `user:` and `guest:` digests, which decide who reads a response of `@once` that has no verified user."""

from __future__ import annotations

import logging
import unittest
from contextlib import closing
from functools import partial, wraps
from types import ModuleType, SimpleNamespace

from fixtures import Sqlite, in_child
from views import UUID, configure_django, summary

GUEST_UUID = "0b9d4e71-52c8-4a36-b7f0-91e6c3a8d524"


def post(store: Sqlite, label: str, route: str, key: str, **headers: str) -> str:
    """Returns the status, with the body unless the request was rejected. The body names the executing release."""
    from django.db import connections
    from django.http import HttpResponse
    from django.test import Client, override_settings
    from django.urls import path

    configure_django(store)
    from onceflight.django import once

    @once
    def order(request):
        return HttpResponse(label, status=201)

    @wraps(order)
    def order_as_partner(request):
        request.user = SimpleNamespace(pk=request.headers["Partner"], is_authenticated=True)
        return order(request)

    urls = ModuleType("urls")
    urls.urlpatterns = [path("guest", order), path("partner", order_as_partner)]
    with override_settings(ROOT_URLCONF=urls):
        response = Client().post(
            route, {"item": "tea"}, "application/json", headers={"Idempotency-Key": key, **headers}
        )
    connections.close_all()
    return summary(response.status_code, response.content)


def write_responses(store: Sqlite) -> None:
    from django.core.management import call_command

    configure_django(store)
    call_command("migrate", verbosity=0)
    assert post(store, "old", "/partner", UUID, partner="ada") == "201 old"
    assert post(store, "old", "/guest", GUEST_UUID, cookie="sid=first; AWSALB=first") == "201 old"


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_responses, store))
        store.save(f"{release}/readers")


class Readers(unittest.TestCase):
    fixture = "30fc792/readers"

    def setUp(self) -> None:
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)
        self.store = Sqlite()
        self.addCleanup(self.store.close)
        self.store.load(self.fixture)

    def test_response_is_replayed_only_to_the_user_that_a_decorator_set(self) -> None:
        for partner, expected in [("ada", "201 old"), ("bob", "409")]:
            self.assertEqual(post(self.store, "new", "/partner", UUID, partner=partner), expected)

    def test_guest_is_recognised_without_the_cookie_of_the_load_balancer(self) -> None:
        for cookie, expected in [("sid=first; AWSALB=second", "201 old"), ("sid=other; AWSALB=first", "409")]:
            self.assertEqual(post(self.store, "new", "/guest", GUEST_UUID, cookie=cookie), expected)


class ReadersOf181e1ff(Readers):
    fixture = "181e1ff/readers"


class ReadersOfCcb6520(Readers):
    fixture = "ccb6520/readers"


class ReadersOf0de1563(Readers):
    fixture = "0de1563/readers"


class ReadersOf5436e1c(Readers):
    fixture = "5436e1c/readers"


class ReadersOfC19d0c5(Readers):
    fixture = "c19d0c5/readers"


class ReadersOf9e3ecfd(Readers):
    fixture = "9e3ecfd/readers"


class ReadersOfA46b73a(Readers):
    fixture = "a46b73a/readers"


class ReadersOf4992602(Readers):
    fixture = "4992602/readers"


class ReadersOf9efe570(Readers):
    fixture = "9efe570/readers"


class ReadersOfD346592(Readers):
    fixture = "d346592/readers"
