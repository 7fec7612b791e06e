"""The application of test_gevent_preload.py. gunicorn imports it, forks, and only then lets gevent patch `threading`.

Each view waits until its requests overlap, so it needs one worker with green threads.
"""

import os
import threading
import time

import flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import text

import onceflight.flask
import onceflight.requests
from onceflight import Stale, Table, dedupe
from onceflight.client import Coalesce

CALLERS = int(os.environ["SHOP_CALLERS"])
LEASE = 3600
POLL_INTERVAL = 0.005

native_get_ident = threading.get_ident
app = flask.Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["ONCEFLIGHT_TEST_URL"]
# A plain `scoped_session` would give all green threads one session, because its `threading.local` precedes the patch.
db = SQLAlchemy(app, engine_options={"pool_size": CALLERS})
onceflight.flask.Idempotency(app, user=lambda: "ada")

coalesce = Coalesce()
client = onceflight.requests.Session(coalesce)
client.trust_env = False
table = Table(lease=LEASE)
seat = table.one_at_a_time("seat")
events = []


def wait_until(condition):
    while not condition():
        time.sleep(POLL_INTERVAL)


@app.get("/is-patched-late")
def is_patched_late():
    return str(threading.get_ident is not native_get_ident)


@app.post("/orders/<int:order>/pay")
@onceflight.flask.once(lock="order {order}", repeatable=True)
def pay(order):
    events.append("charge")
    wait_until(lambda: events.count("charge") >= CALLERS)
    db.session.execute(text("SELECT 1"))
    db.session.commit()
    return f"paid with {events.count('charge')} charges in total"


@app.get("/rates")
def rates():
    return client.get(f"{flask.request.host_url}bank/rates").text


@app.get("/bank/rates")
def bank_rates():
    events.append("rates")
    wait_until(lambda: events.count("rates") + coalesce.table.stats().waiting >= CALLERS)
    return f"sent {events.count('rates')} times"


@dedupe(table, background=False)
def export_rows():
    events.append("export")
    wait_until(lambda: events.count("reader") == CALLERS)
    yield f"exported {events.count('export')} times"


@app.get("/export")
def export():
    events.append("reader")
    return "".join(export_rows())


@app.get("/seat/slow")
def hold_seat_beyond_its_lease():
    try:
        with seat as lead:
            events.append("slow holder has entered")
            lead.renew(0.001)
            wait_until(lambda: "next holder has left" in events)
    except Stale:
        return "lost"
    return "held"


@app.get("/seat/next")
def take_over_seat():
    wait_until(lambda: "slow holder has entered" in events)
    try:
        with seat:
            pass
    except Stale:
        return "lost"
    finally:
        events.append("next holder has left")
    return "held"
