"""Settings for the example shop with a bank that responds once a file exists."""

import os
import time
from pathlib import Path
from types import SimpleNamespace

from django_site import *  # noqa: F403

ROOT_URLCONF = "shop.urls"
MIDDLEWARE = [*MIDDLEWARE, "django_gated_bank.Bank"]  # noqa: F405
GATE = Path(os.environ.get("SHOP_CHARGES", ".")).with_name("bank-may-respond")


def wait(seconds):
    GATE.with_name("bank-was-called").touch()
    while not GATE.exists():
        time.sleep(0.01)


class Bank:
    def __init__(self, get_response):
        from shop import bank

        self.get_response, bank.time = get_response, SimpleNamespace(sleep=wait)

    def __call__(self, request):
        return self.get_response(request)
