"""A Django site on which two requests race for the last seat, or for a user's last coin.

A cell is one setup, such as ``mysql rr autocommit required lock_count``. Its five words name the database, the
isolation level (databases.py), the setting of ATOMIC_REQUESTS, the login, and the view (views.py). In a pattern, each
word is ``*`` or a list with commas. This command prints the outcome of each matching cell:

    python -m django_races [--onceflight plain|atomic] mysql 'mysql rc,rr * lazy lock_count'
"""

MODES = ("autocommit", "atomic-requests")
OUTCOMES = ("clean", "error", "nobody", "twice")
"""From best to worst: one sale and a 409, one sale and a failure, no sale, and two sales."""
SAFE_OUTCOMES = ("clean", "error")
"""Tests don't distinguish these outcomes, because the server chooses the victim of a deadlock."""


def matches(cell, patterns):
    """Returns whether the cell matches one of the patterns."""
    return any(
        all(choices == "*" or word in choices.split(",") for word, choices in zip(cell.split(), pattern.split()))
        for pattern in patterns
    )
