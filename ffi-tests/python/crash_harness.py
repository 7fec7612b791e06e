"""Sends orders while a web server's workers are killed, to check that each is charged at most once and none is lost."""

import contextlib
import http.client
import importlib
import itertools
import os
import random
import re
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
        bank.charge = lambda *details, idempotency_key: charge(*details, idempotency_key=str(uuid.uuid4()))
    elif kind.startswith("unreliable"):
        leases.LEASE = 2
        bank.charge = Unreliable(bank).charge
    if kind in ("without keys", "unreliable, without look-up"):
        bank.find = lambda reference: None


class Unreliable:
    """Adds faults to an example's bank, and loses 10% of its responses.

    The last digit of the order number chooses what happens to the order's first call with a good card:

    | Digit | Fault |
    |-|-|
    | 3 | The card is charged, and the worker is killed together with its other threads. |
    | 4 | The bank responds with 500 without a charge, and repeats that response for the key. |
    | 7 | The same, but after a charge. |
    | 8 | The call times out, and its key is in use during the next call. It charges just before the call after that. |
    """

    def __init__(self, bank):
        self.bank, self.inner, self.folder = bank, bank.charge, bank.CHARGES.parent

    def charge(self, what, amount, card, *, idempotency_key):
        with (self.folder / f"calls for {what}").open("a") as calls:
            calls.write(".")
            is_lost = random.Random(f"{SEED} {what} {calls.tell()}").random() < 0.1
        try:
            return self.respond(what, amount, card, idempotency_key)
        finally:
            if is_lost:
                raise TimeoutError("the bank's response was lost")

    def respond(self, what, amount, card, key):
        failed, running = self.folder / f"failed {key}", self.folder / f"running for {what}"
        if running.is_symlink():
            first_card, first_key = os.readlink(running).split()
            if key == first_key and self.is_first(f"key in use for {what}"):
                raise self.bank.KeyInUse
            self.inner(what, amount, first_card, idempotency_key=first_key)
            running.unlink()
        if failed.is_symlink():
            raise self.bank.Failed if os.readlink(failed) == card else self.bank.KeyReused
        fault = what[-1] if not card.startswith("0") and self.is_first(f"good card for {what}") else None
        if fault == "8":
            running.symlink_to(f"{card} {key}")  # A link and its target are created atomically.
            raise TimeoutError("the bank is still working")
        charge = None if fault == "4" else self.inner(what, amount, card, idempotency_key=key)
        if fault in ("4", "7"):
            failed.symlink_to(card)
            raise self.bank.Failed
        if what.endswith("3") and self.is_first(f"killed at {what}"):
            os.kill(os.getpid(), signal.SIGKILL)
        return charge

    def is_first(self, event):
        try:
            (self.folder / event).touch(exist_ok=False)
        except FileExistsError:
            return False
        return True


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


class NoFinalResponse(AssertionError):
    """A request was retried until the time limit."""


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
    raise NoFinalResponse(f"{path} never got a final response")


def wait_for_charge(file, size):
    """Waits for a new charge."""
    until(lambda: file.stat().st_size > size, "a charge")


def result_of(status, text):
    problem = re.search(r"urn:onceflight:problem:([\w-]+)", text)
    return problem[1] if problem else status


def order_while_killing_workers(server, charges, order):
    """Calls ``order(number)`` twice concurrently for each order, and kills a random worker shortly after each charge.

    Returns the final results of each order, and the number of charges for each. A result is a status, or the name of
    the problem for a rejection.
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

    def order_while_charges_continue(number):
        # A worker restarts after each charge, so the time limit applies to one charge rather than to all orders.
        for _ in range(ORDERS):
            try:
                return order(number)
            except NoFinalResponse:
                if time.time() - charges.stat().st_mtime > PATIENCE / 2:
                    raise
        return order(number)

    killer = Thread(kill)
    try:
        numbers = range(1, ORDERS + 1)
        sent = {number: [Thread(order_while_charges_continue, number) for _ in range(2)] for number in numbers}
        for thread in itertools.chain.from_iterable(sent.values()):
            thread.join(ORDERS * PATIENCE)
        results = {number: {result_of(*each.result()) for each in both} for number, both in sent.items()}
    finally:
        done.set()
        killer.result()
    return results, Counter(line.rsplit(" ", 2)[0] for line in charges.read_text().splitlines())
