"""A price service whose workers share one cache, and keep answering while their upstream is down.

python upstream.py &
gunicorn --workers 4 prices:app
"""

import logging
import os
from urllib.parse import quote

import httpx
from flask import Flask, abort

from onceflight import Table, dedupe

logging.basicConfig()  # onceflight reports failed refreshes only if logging is configured.
app = Flask(__name__)
upstream = httpx.Client(base_url=os.environ.get("PRICES_UPSTREAM", "http://127.0.0.1:8001"), timeout=2)
table = Table(os.environ.get("PRICES_STORE", "sqlite:prices.db"), local_bytes=64 << 20)
FRESH_FOR = float(os.environ.get("PRICES_FRESH_FOR", "10"))


@dedupe(table, ttl=FRESH_FOR, stale_for=3600, error_ttl={httpx.HTTPError: 5})
def price(product: str) -> "int | None":
    response = upstream.get("/prices/" + quote(product, safe=""))
    if response.status_code == httpx.codes.NOT_FOUND:
        return None
    return int(response.raise_for_status().text)


@app.get("/prices/<product>")
def show(product: str) -> dict[str, int]:
    cents = price(product)
    if cents is None:
        abort(404)
    return {"cents": cents}


@app.post("/prices/<product>/changed")
def invalidate(product: str) -> tuple[str, int]:
    price.forget(product)
    return "", 204


@app.errorhandler(httpx.HTTPError)
def unavailable(error: httpx.HTTPError) -> tuple[str, int]:
    return "The prices are unavailable. Try again shortly.\n", 503
