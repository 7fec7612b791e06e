"""The ways in which a server differs from the others on purpose."""

from enum import Enum, unique


@unique
class Difference(Enum):
    """Each value is the text of the manual that documents the difference. ``skips.py`` checks that it exists."""

    COMMITS_WITH_RESPONSE = (
        "The view's rows and its response commit together, even if a `transaction.atomic` decorator is below `@once`."
    )
    COMPARES_GATEWAY_COOKIES = (
        "The cookies of load balancers and anti-bot services are ignored only if the client key is a UUID or comes from"
        " the hidden field."
    )
    COOKIES_IDENTIFY_CALLER = (
        "Without `--caller-cookie`, a caller who lacks the header is identified by all cookies except those of"
        " analytics services."
    )
    DELETES_SESSIONS = (
        "In Django, an identical retry gets 409 `carried-out` after `login()`, `logout()` or `session.flush()`, and"
        " after a guest's first form with the hidden field."
    )
    EVERY_WRITE_NEEDS_KEY = "The view requires a client key and runs once for it"
    FAILURE_BLOCKS = "a failure blocks the key"
    FAILURE_NOT_SHARED = (
        "A duplicate that is waiting never receives a response that is not stored, and is treated like a later retry."
    )
    KEY_IS_OPTIONAL = (
        "In Django and Flask, a view without the decorator also honours a client key, and runs as usual if there is"
        " none."
    )
    NO_CORS = "With Rust's `handle` and in C, your server must add the CORS headers to replays and rejections itself."
    NO_EMPTY_QUERY = "WSGI and ASGI do not distinguish an empty query from none."
    ORIGINAL_COOKIES_ONLY = (
        "With a UUID, the proxy replays a guest's response only to the original cookies, including those of load"
        " balancers."
    )
    PYTHON_SERVER = "In Python, your server parses each request, and decides how to respond to a malformed one."
    UNIQUE_KEYS = "If all your keys are random, set `unique_keys` to treat them like UUIDs."
