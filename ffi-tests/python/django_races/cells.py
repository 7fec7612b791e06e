"""Runs the races of each cell."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from itertools import product

from django.db import DatabaseError, connection, connections
from django.test import Client
from rest_framework.authtoken.models import Token

from . import MODES, OUTCOMES, matches
from .models import Customer, Show, Ticket
from .race import Deadlock, Race
from .urls import LOGINS
from .views import VIEWS


def run_cells(database, patterns):
    """Returns the worst outcome of each cell that matches a pattern."""
    Show.objects.create(pk=1)
    credentials = log_in(Customer.objects.create())
    outcomes = {}
    with ThreadPoolExecutor(max_workers=1) as executor:
        for (level, options), mode in product(database.levels.items(), MODES):
            connections.close_all()
            executor.submit(connections.close_all).result()
            # All threads share this dictionary.
            connection.settings_dict.update(OPTIONS=options, ATOMIC_REQUESTS=mode == "atomic-requests")
            for login, view in product(LOGINS, VIEWS):
                cell = f"{connection.vendor} {level} {mode} {login} {view}"
                if matches(cell, patterns):
                    post = sender(f"/{login}/{view}", credentials[login])
                    steps = ("ready", "checked", "released") if view.startswith("mutex") else ("ready", "checked")
                    found = [outcome_of(cell, Race(database, executor, post, step)) for step in steps]
                    outcomes[cell] = max(found, key=OUTCOMES.index)
    return outcomes


def log_in(customer):
    """Returns the headers for each login."""
    browser = Client()
    browser.force_login(customer)
    cookie = {"Cookie": f"sessionid={browser.session.session_key}"}
    token = {"Authorization": f"Token {Token.objects.create(user=customer)}"}
    return {login: token if login == "token" else cookie for login in LOGINS}


def sender(path, credentials):
    def post(race):
        # Each request has its own key, so the two are not duplicates.
        client = Client(raise_request_exception=False, headers={"Idempotency-Key": str(uuid.uuid4()), **credentials})
        return client.post(path, "{}", "application/json", race=race)

    return post


def outcome_of(cell, race):
    Ticket.objects.all().delete()
    Show.objects.update(free_seats=1)
    Customer.objects.update(coins=1)
    statuses = []
    for response in race.run():
        _, error, _ = response.exc_info or (None, None, None)
        # A bug in this site would otherwise count as a safe failure.
        if error is not None and not isinstance(error, (DatabaseError, Deadlock)):
            raise AssertionError(f"{cell}: unexpected exception") from error
        statuses.append(response.status_code)
    sales = Ticket.objects.count()
    assert statuses.count(201) == sales, f"{cell}: the statuses are {statuses}, but {sales} tickets exist"
    if sales == 1:
        return "clean" if 409 in statuses else "error"
    return "twice" if sales else "nobody"
