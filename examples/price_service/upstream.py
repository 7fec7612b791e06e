"""The slow upstream of the price service. It logs each request. Stop it to cause an outage."""

import time

from flask import Flask, abort

DELAY = 0.5
PRICES = {"tea": 350, "coffee": 420}

app = Flask(__name__)


@app.get("/prices/<product>")
def price(product: str) -> str:
    time.sleep(DELAY)
    if product not in PRICES:
        abort(404)
    return str(PRICES[product])


if __name__ == "__main__":
    app.run(port=8001)
