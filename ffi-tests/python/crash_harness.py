"""Sends orders while a web server's workers are killed, to check that each is charged at most once and none is lost."""

import contextlib
import http.client
import importlib
import os
import random
import signal
import socket
import sys
import threading
import time
import uuid
from collections import Counter
from pathlib import Path

from capi import PATIENCE, ROOT, Thread, until

ORDERS = 12
SEED = int(os.environ.get("ONCEFLIGHT_SEED", "1"))


FORM = {"Content-Type": "application/x-www-form-urlencoded"}


def flask_site():
    """Loads the Flask example. The server forks afterwards, so the workers must not inherit a connection."""
    app = example("flask_site", "app")
    with app.app_context():
        app.extensions["sqlalchemy"].engine.dispose()
    return app


def fastapi_orders():
    return example("fastapi_orders", "main")


def example(folder, module):
    """Loads an app from examples/ for a server to run."""
    sys.path.insert(0, str(ROOT / "examples" / folder))
    choose_bank(importlib.import_module("bank"))
    return importlib.import_module(module).app


def choose_bank(bank):
    """Patches an example's bank according to $SHOP_BANK. Call it before the example's views are imported."""
    from onceflight._once import leases
    from onceflight._once.policy import Policy

    def without_repetition(policy):
        if policy.lock is not None:
            policy.__dict__.update(repeatable=False, atomic=True)

    kind, charge = os.environ.get("SHOP_BANK", ""), bank.charge
    if kind == "without keys":  # Payments then aren't repeatable, so a crash blocks the order.
        Policy.__post_init__ = without_repetition
        bank.charge = lambda card, what, idempotency_key: charge(card, what, idempotency_key=str(uuid.uuid4()))
    elif kind.startswith("unreliable"):
        leases.LEASE = 2
        bank.charge = Unreliable(bank, honours_keys=kind == "unreliable").charge


class Unreliable:
    """A bank that replays its first result for each key, including a decline, and loses 5% of its responses.

    The first charge for every tenth order also kills the worker, including its other threads.
    """

    def __init__(self, bank, honours_keys):
        self.bank, self.inner, self.honours_keys = bank, bank.charge, honours_keys
        self.folder = bank.CHARGES.parent

    def charge(self, card, what, *, idempotency_key):
        key = idempotency_key if self.honours_keys else str(uuid.uuid4())
        with contextlib.suppress(FileExistsError):
            os.symlink(card, self.folder / key)  # A link and its target are created atomically.
        if os.readlink(self.folder / key) != card:
            raise AssertionError(f"the key of {what} was sent again with another card")
        try:
            receipt = self.inner(card, what, idempotency_key=key)
        finally:
            with (self.folder / f"calls for {what}").open("a") as calls:
                calls.write(".")
                is_lost = random.Random(f"{SEED} {what} {calls.tell()}").random() < 0.05
            if is_lost:
                raise TimeoutError("the bank's response was lost")
        if what.endswith("3") and not (died := self.folder / f"killed at {what}").exists():
            died.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return receipt


def django_shop():
    from django_crashes import shop

    choose_bank(importlib.import_module("shop.bank"))
    return shop()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def workers(server):
    """Returns the worker processes of a server."""
    children = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
    return [int(pid) for pid in children if b"resource_tracker" not in Path(f"/proc/{pid}/cmdline").read_bytes()]


def send(port, method, path, headers, body=b""):
    """Retries a request until it gets a final response."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            text = response.read().decode()
            if response.status != 503 and not ("in-progress" in text and response.status == 409):
                return response.status, text
        except (OSError, http.client.HTTPException):  # The worker was killed, or hasn't started yet.
            time.sleep(0.02)
        finally:
            connection.close()
    raise AssertionError(f"{path} never got a final response")


def wait_for_charge(file, size):
    """Waits for a new charge."""
    until(lambda: file.stat().st_size > size, "a charge")


def order_while_killing_workers(server, charges, order):
    """Calls ``order(number)`` twice concurrently for each order, and kills a random worker shortly after each charge.

    Returns the final statuses of each order, and the number of charges for each.
    """
    rng, done = random.Random(SEED), threading.Event()
    charges.touch()

    def kill():
        seen = 0
        while not done.is_set():
            size = charges.stat().st_size
            if size == seen:
                time.sleep(0.002)
                continue
            seen = size
            time.sleep(rng.random() * 0.1)
            with contextlib.suppress(FileNotFoundError, ProcessLookupError, IndexError):
                os.kill(rng.choice(workers(server)), signal.SIGKILL)

    killer = Thread(kill)
    try:
        sent = {number: [Thread(order, number) for _ in range(2)] for number in range(1, ORDERS + 1)}
        statuses = {number: [each.result()[0] for each in both] for number, both in sent.items()}
    finally:
        done.set()
        killer.result()
    return statuses, Counter(line.rsplit(" ", 1)[0] for line in charges.read_text().splitlines())
