"""The package's own client classes and the test vectors, for the tests in client_*.py."""

import os
from pathlib import Path

from client_cases import PATIENCE, AsyncHttpx, Httpx, Requests
from httpx_library import once_httpx

import onceflight.requests

VECTORS = Path(__file__).resolve().parents[2] / "tests" / "vectors" / "clients.txt"
KEYED = {"Idempotency-Key": "order-7/payment"}
LONG = 3600
ALL = "ONCEFLIGHT_TEST_ALL" in os.environ  # `pytest --all` sets this variable.


def vectors(*kinds):
    lines = VECTORS.read_text().splitlines()
    return [line.split(" ", 3) if line[0] in "af" else line.split() for line in lines if line.split(" ")[0] in kinds]


class OurHttpx(Httpx):
    def __init__(self, coalesce=None):
        self.client = once_httpx.Client(coalesce=coalesce, timeout=PATIENCE)


class OurAsyncHttpx(AsyncHttpx):
    def __init__(self, coalesce=None):
        super().__init__()
        self.client = once_httpx.AsyncClient(coalesce=coalesce, timeout=PATIENCE)


class OurRequests(Requests):
    def __init__(self, coalesce=None):
        self.session = onceflight.requests.Session(coalesce)
        self.session.trust_env = False
