"""Runs an application's tests with the fixture in examples/http_clients/README.md."""

import sys

from recipe_text import EXAMPLES, block_of

from support import python

# These tests run beside the page's own. Each fails if one statement of the fixture is missing.
TESTS = """
import httpx
import pytest
import shop
from onceflight import dedupe

URL = "https://bank.example/payments"
KEY = {"Idempotency-Key": "order-7"}
# On a slow machine, the page's tests would otherwise be too far apart for a double click.
shop.coalesce.mutation_ttl = 3600
open_responses = []

@dedupe(shop.prices, ttl=3600)
def price(item):
    return shop.client.get(URL).text

@pytest.fixture
def responses(monkeypatch):
    queued = []
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", lambda *_: queued.pop())
    return queued

def test_outage(responses):
    responses.append(httpx.Response(503))
    assert shop.client.post(URL, headers=KEY).status_code == 503

@pytest.mark.parametrize("text", ["1.08", "2.16"])
def test_cached_function(responses, text):
    responses.append(httpx.Response(200, text=text))
    assert price("tea") == text

@pytest.mark.parametrize("event", [b"paid", b"declined"])
def test_stream_that_is_left_open(responses, event):
    responses.append(httpx.Response(200, headers={"Content-Type": "text/event-stream"}, content=iter([event, b"end"])))
    response = shop.client.send(shop.client.build_request("POST", URL, headers=KEY), stream=True)
    chunks = response.iter_raw()
    open_responses.append(chunks)
    assert next(chunks) == event
"""


def test_each_test_receives_the_response_of_its_own_mock(tmp_path):
    for name in "shop.py", "conftest.py", "test_payments.py":
        (tmp_path / name).write_text(block_of(EXAMPLES / "http_clients/README.md", "python", f"# {name}\n"))
    (tmp_path / "test_shop.py").write_text(TESTS)
    process = python("-m", "pytest", "--disable-plugin-autoload", program=sys.executable, cwd=tmp_path)
    output, errors = process.communicate()
    assert process.returncode == 0 and "9 passed" in output, output + errors
