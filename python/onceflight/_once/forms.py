"""Forms in a browser: the hidden field with the key, the page that has it, and the two forms on our own pages."""

from __future__ import annotations

import re
from html import escape
from typing import Iterable, Tuple
from urllib.parse import parse_qsl
from uuid import uuid4

from .._http.rules import Answer

FIELD = "idempotency_key"
"""The name of a form's hidden field."""
WAITS = "onceflight_waits"
"""The field of a page that waits for an answer: the payload's fingerprint."""
GUESTS_KEY = re.compile(r"[0-9a-f-]{36}-guest-([0-9a-f-]{32,36})")
"""What ``hidden_field`` draws for a guest."""

HAS_KEY = "onceflight.has_key"
"""Marks a request whose page has a key in it."""
CDN_CACHE_HEADERS = ("cdn-cache-control", "surrogate-control", "x-accel-expires")
"""Headers that caches obey in place of ``Cache-Control``."""

FORM = "application/x-www-form-urlencoded"
UPLOAD = "multipart/form-data"


def media_type(content_type: str) -> str:
    return content_type.split(";")[0].strip().lower()


def is_form(content_type: str) -> bool:
    return media_type(content_type) in (FORM, UPLOAD)


class Html(str):
    """Text that templates take for HTML."""

    def __html__(self) -> str:
        return self


def hidden_field(guest: str = "") -> Html:
    """A form's own key: a new one each time. ``guest`` is what the session calls a visitor who isn't logged in."""
    return Html(_inputs([(FIELD, f"{uuid4()}-guest-{guest}" if guest else str(uuid4()))]))


def private(cache_control: str) -> str:
    """The header of a page with a key in it. If a cache shared the page, one order would be executed for all its
    visitors. The browser may keep it: after "Back", the form has to have the same key."""
    directives = [part.strip() for part in cache_control.split(",")]
    shared = ("", "public", "private", "s-maxage")
    return ", ".join(["private", *(part for part in directives if part.partition("=")[0].lower() not in shared)])


def outgoing(head: Answer, has_key: bool, is_for_proxy: bool) -> Answer:
    """The head of any answer as it leaves the application. Only a onceflight proxy may read ``Onceflight-Keep``."""
    if has_key:
        directives = ",".join(value for name, value in head.headers if name.lower() == "cache-control")
        others = [pair for pair in head.headers if pair[0].lower() not in ("cache-control", *CDN_CACHE_HEADERS)]
        head = head._replace(headers=[*others, ("Cache-Control", private(directives))])
    return head if is_for_proxy else head.telling()


def waiting_form(token: str, key: str, fingerprint: bytes) -> str:
    """For a page that waits for the first request's answer: it asks by itself after two seconds, or at a click."""
    inputs = _inputs([(WAITS, fingerprint.hex()), *([(FIELD, key)] if key else [])])
    return f"""<form method="post" id="wait">{token}{inputs}<button>Show me the answer</button></form>
<script>setTimeout(() => document.getElementById("wait").submit(), 2000)</script>"""


def resubmit_form(token: str, sent: bytes) -> str:
    """For the page "A request with this key was carried out": what was sent, with a new key and today's token."""
    try:
        fields = parse_qsl(sent.decode(), keep_blank_values=True, errors="strict")
    except ValueError:
        return ""  # a page in UTF-8 would send other bytes
    replaced = {FIELD, *re.findall(r'\bname="([^"]*)"', token)}
    inputs = _inputs(field for field in fields if field[0] not in replaced) + hidden_field()
    return f'<form method="post">{token}{inputs}<button>Send it again as a new one</button></form>'


def _inputs(fields: Iterable[Tuple[str, str]]) -> str:
    return "".join(f'<input type="hidden" name="{escape(name)}" value="{escape(text)}">' for name, text in fields)


def has_errors(context: Iterable[object]) -> bool:
    """Whether a page is made from a form of WTForms that was found wrong."""
    return any(
        getattr(value, "errors", None)
        for value in context
        if any(kind.__module__.startswith("wtforms.") for kind in type(value).__mro__)
    )
