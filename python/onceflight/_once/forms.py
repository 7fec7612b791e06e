"""A form that a framework has read, as what tells it from another one with the same key."""

from __future__ import annotations

import hashlib
import re
from html import escape
from typing import IO, Iterable, Optional, Tuple
from urllib.parse import urlencode
from uuid import uuid4

from .._http.rules import Answer

FIELD = "idempotency_key"
"""The name of a form's hidden field."""
WAITS = "onceflight_waits"
"""The field of a page that waits for an answer: the payload's fingerprint. Its request asks, and never executes."""

HAS_KEY = "onceflight.has_key"
"""Marks a request whose page has a key in it."""
FOR_CACHES = ("cdn-cache-control", "surrogate-control", "x-accel-expires")
"""Headers that caches obey in place of ``Cache-Control``."""

FORM = "application/x-www-form-urlencoded"
UPLOAD = "multipart/form-data"
PIECE = 1 << 16


def is_form(content_type: str) -> bool:
    return content_type.split(";")[0].strip().lower() in (FORM, UPLOAD)


def payload(fields: Iterable[Tuple[str, str]], files: Iterable[Tuple[str, str, IO[bytes]]]) -> bytes:
    """As a form without files: each has its name and a digest. They are left as they were, for the view to read."""
    pairs = [*fields, *((field, f"{name} {_digest(file)}") for field, name, file in files)]
    return urlencode(pairs).encode()


def _digest(file: IO[bytes]) -> str:
    digest, place = hashlib.sha256(), file.tell()
    file.seek(0)
    while piece := file.read(PIECE):
        digest.update(piece)
    file.seek(place)
    return digest.hexdigest()


class Html(str):
    """Text that templates take for HTML."""

    def __html__(self) -> str:
        return self


def hidden_field(guest: str = "") -> Html:
    """A form's own key: a new one each time. ``guest`` is what the session calls a visitor who isn't logged in."""
    key = f"{uuid4()}-guest-{guest}" if guest else str(uuid4())
    return Html(f'<input type="hidden" name="{FIELD}" value="{key}">')


def private(cache_control: str) -> str:
    """The header of a page with a key in it. If a cache shared the page, one order would be executed for all its
    visitors. The browser may keep it: after "Back", the form has to have the same key."""
    said = [part.strip() for part in cache_control.split(",")]
    shared = ("", "public", "private", "s-maxage")
    return ", ".join(["private", *(part for part in said if part.partition("=")[0].lower() not in shared)])


def for_one_visitor(head: Answer) -> Answer:
    """The head of a page with a key in it."""
    said = ",".join(value for name, value in head.headers if name.lower() == "cache-control")
    others = [pair for pair in head.headers if pair[0].lower() not in ("cache-control", *FOR_CACHES)]
    return head._replace(headers=[*others, ("Cache-Control", private(said))])


def guest_of(key: Optional[str], guest: str) -> str:
    """The guest who was shown the form with this key, if this session may be theirs. ``guest``: whom the session names.
    A login ends some sessions, so one without a guest counts, too. Nobody can guess a guest's name.
    """
    found = _OF_GUEST.fullmatch(key or "")
    return found[1] if found and guest in (found[1], "") else ""


def is_of_guest(key: str) -> bool:
    """Whether ``hidden_field`` has drawn it for a guest."""
    return _OF_GUEST.fullmatch(key) is not None


_OF_GUEST = re.compile(r"[0-9a-f-]{36}-guest-([0-9a-f-]{32,36})")


def waiting_form(hidden: str = "", key: str = "", payload: str = "") -> str:
    """For a page that waits for the first request's answer: it asks by itself after two seconds, or at a click."""
    fields = {WAITS: payload, **({FIELD: key} if key else {})}
    inputs = "".join(f'<input type="hidden" name="{name}" value="{escape(text)}">' for name, text in fields.items())
    return f"""<form method="post" id="wait">{hidden}{inputs}<button>Show me the answer</button></form>
<script>setTimeout(() => document.getElementById("wait").submit(), 2000)</script>"""


def has_errors(context: Iterable[object]) -> bool:
    """Whether a page is made from a form of WTForms that was found wrong."""
    return any(
        getattr(value, "errors", None)
        for value in context
        if any(kind.__module__.startswith("wtforms.") for kind in type(value).__mro__)
    )
