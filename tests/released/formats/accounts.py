"""The digests of the tenant, the caller and the view's user, which `@once` stores with a response in Django."""

from __future__ import annotations

import logging
import unittest
from contextlib import closing
from functools import partial, wraps
from types import ModuleType
from unittest import mock

from fixtures import Sqlite, in_child
from views import UUID, configure_django, summary

KEYS = [UUID, "7"]
ACCOUNTS = {"Tenant": "north", "Role": "Customer", "Selected": "8"}


def user(role: str, primary_key: str) -> object:
    return type(role, (), {"pk": primary_key, "is_authenticated": True})()


def authenticate(get_response):
    """Logs the user with the primary key 7 in, whose class the request chooses."""

    def middleware(request):
        request.user = user(request.headers["Role"], "7")
        return get_response(request)

    return middleware


def post(store: Sqlite, label: str, key: str, **changes: str) -> str:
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
    def order_for_selected_account(request):
        request.user = user("Account", request.headers["Selected"])
        return order(request)

    urls = ModuleType("urls")
    urls.urlpatterns = [path("orders", order_for_selected_account)]
    middleware = [f"{__name__}.authenticate", "onceflight.django.IdempotencyMiddleware"]
    headers = {"Idempotency-Key": key, **ACCOUNTS, **changes}
    # django-tenants selects a tenant with this attribute.
    tenant = mock.patch.object(connections["default"], "schema_name", headers["Tenant"], create=True)
    with override_settings(ROOT_URLCONF=urls, MIDDLEWARE=middleware), tenant:
        response = Client().post("/orders", {"item": "tea"}, "application/json", headers=headers)
    connections.close_all()
    return summary(response.status_code, response.content)


def write_responses(store: Sqlite) -> None:
    from django.core.management import call_command

    configure_django(store)
    call_command("migrate", verbosity=0)
    for key in KEYS:
        assert post(store, "old", key) == "201 old"


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(write_responses, store))
        store.save(f"{release}/accounts")


class Accounts(unittest.TestCase):
    def test_response_is_replayed_only_with_the_same_account_in_each_role(self) -> None:
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)
        with closing(Sqlite()) as store:
            store.load("9efe570/accounts")
            for key in KEYS:
                self.assertEqual(post(store, "new", key), "201 old")
                for change in [{"Tenant": "south"}, {"Role": "Seller"}, {"Selected": "9"}]:
                    self.assertEqual(post(store, "new", key, **change), "409", change)
