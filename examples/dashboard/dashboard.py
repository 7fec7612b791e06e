"""A dashboard that waits for its slow query only on the first request. All workers share the query.

gunicorn --workers 4 dashboard:app
"""

import logging
import os
import time
from datetime import datetime
from typing import Any, Dict

from flask import Flask

from onceflight import Table, dedupe

logging.basicConfig()  # onceflight reports a store's outages only if logging is configured.
app = Flask(__name__)
table = Table(os.environ.get("DASHBOARD_STORE", "sqlite:dashboard.db"))
FRESH_FOR = float(os.environ.get("DASHBOARD_FRESH_FOR", "10"))


def query(region: str) -> int:
    time.sleep(3)  # This simulates a slow database.
    return 1000 * len(region)


# The refresh runs in the background, after the request, so `query` must not use the request's database session.
@dedupe(table, scope="dashboard.sales", ttl=FRESH_FOR, stale_for=24 * 3600)
def sales(region: str) -> Dict[str, Any]:
    return {"region": region, "sales": query(region), "as of": datetime.now().isoformat(timespec="seconds")}


@app.get("/sales/<region>")
def page(region: str) -> Dict[str, Any]:
    return sales(region)
