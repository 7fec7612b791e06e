"""HTML forms: the hidden key field, cache headers for pages that contain it, and the forms on rejection pages."""

from __future__ import annotations

import re
from html import escape
from typing import Iterable, Tuple
from urllib.parse import parse_qsl
from uuid import uuid4

from .._common.header_fields import members, name_of
from .._http.rules import Answer

KEY_FIELD = "idempotency_key"
"""The name of a form's hidden field."""
POLL_FIELD = "onceflight_waits"
"""The field that marks a polling request from the ``in-progress`` page. Its value is the payload's fingerprint, or a
digest of the route key.
"""
LEAD_FIELD = POLL_FIELD + "_for"
"""The field with the ID of the lead that a polling request waits for (see ``polls``)."""
GUEST_KEY = re.compile(r"[0-9a-f-]{36}-guest-([0-9a-f-]{32,36})")
"""The format of the keys that ``hidden_field`` generates for a guest."""

HAS_KEY = "onceflight.has_key"
"""This entry in a request's environ or scope says that the response contains a key field."""
CDN_CACHE_HEADERS = ("cdn-cache-control", "surrogate-control", "x-accel-expires")
"""Headers that caches obey in place of ``Cache-Control``."""

FORM = "application/x-www-form-urlencoded"
UPLOAD = "multipart/form-data"


def media_type(content_type: str) -> str:
    return content_type.split(";")[0].strip().lower()


def is_form(content_type: str) -> bool:
    return media_type(content_type) in (FORM, UPLOAD)


class Html(str):
    """A string that template engines don't escape."""

    def __html__(self) -> str:
        return self


def hidden_field(guest: str = "") -> Html:
    """Returns a hidden field with a new key. ``guest`` is an anonymous visitor's ID from the session."""
    return Html(_inputs([(KEY_FIELD, f"{uuid4()}-guest-{guest}" if guest else str(uuid4()))]))


def private_cache_control(cache_control: str) -> str:
    """Returns the ``Cache-Control`` value for a page with a key.

    If a shared cache served the page, all its visitors would get the same key. The browser is still allowed to cache
    the page, because the form must have the same key after the user presses "Back".
    """
    replaced = ("public", "private", "s-maxage")
    kept = [directive for directive in members(cache_control) if name_of(directive) not in replaced]
    return ", ".join(["private", *kept])


def adjust_headers(head: Answer, has_key: bool, is_for_proxy: bool) -> Answer:
    """Adjusts the headers of every outgoing response. Only a onceflight proxy may see ``Onceflight-Keep``."""
    if has_key:
        directives = ",".join(value for name, value in head.headers if name.lower() == "cache-control")
        others = [pair for pair in head.headers if pair[0].lower() not in ("cache-control", *CDN_CACHE_HEADERS)]
        head = head._replace(headers=[*others, ("Cache-Control", private_cache_control(directives))])
    return head if is_for_proxy else head.with_keep_header()


def polling_form(csrf_field: str, key: str, digest: str, lead: str) -> str:
    """Returns a form that polls for the first request's response, after two seconds or on a click.

    After "Back", the form waits for the click. Otherwise the customer could never return to the original form.
    That takes a separate script, because a Content Security Policy may allow the timer's script by its hash.
    """
    inputs = _inputs([(POLL_FIELD, digest), (LEAD_FIELD, lead), *([(KEY_FIELD, key)] if key else [])])
    return f"""<form method="post" id="wait">{csrf_field}{inputs}<button>Show me the answer</button></form>
<script>setTimeout(() => document.getElementById("wait").submit(), 2000)</script>
<script>if (performance.getEntriesByType("navigation")[0]?.type == "back_forward")
document.getElementById("wait").submit = () => {{}}</script>"""


def resubmit_form(csrf_field: str, body: bytes) -> str:
    """Returns the ``carried-out`` page's form, which resubmits the fields with a new key and a current CSRF token."""
    try:
        fields = parse_qsl(body.decode(), keep_blank_values=True, errors="strict")
    except ValueError:
        return ""  # The fields aren't valid UTF-8, so the browser would resubmit different bytes.
    replaced = {KEY_FIELD, *re.findall(r'\bname="([^"]*)"', csrf_field)}
    inputs = _inputs(field for field in fields if field[0] not in replaced) + hidden_field()
    return f'<form method="post">{csrf_field}{inputs}<button>Send it again as a new one</button></form>'


def _inputs(fields: Iterable[Tuple[str, str]]) -> str:
    return "".join(f'<input type="hidden" name="{escape(name)}" value="{escape(text)}">' for name, text in fields)


def has_errors(context: Iterable[object]) -> bool:
    """Returns whether a template context contains a WTForms form that failed validation."""
    return any(
        getattr(value, "errors", None)
        for value in context
        if any(cls.__module__.startswith("wtforms.") for cls in type(value).__mro__)
    )
