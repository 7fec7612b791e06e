"""The button on the page "A request with this key was carried out": it sends the form again as a new request."""

from __future__ import annotations

import ctypes
import re
from html import escape
from urllib.parse import parse_qsl
from uuid import uuid4

from .._native import HttpRequest

FORM = b"application/x-www-form-urlencoded"
KEY = "idempotency_key"


def anew_form(request: HttpRequest, hidden: str = "") -> str:
    """HTML with the request's own fields and a new key. Empty, if the request isn't the POST of a form without files.

    ``hidden`` is HTML, such as today's token against forgery. Its fields take the place of those of the same name."""
    if request.method != b"POST" or (request.content_type or b"").split(b";")[0].strip().lower() != FORM:
        return ""
    # Not `request.payload`, which ends at the first zero.
    payload = ctypes.c_void_p.from_buffer(request, HttpRequest.payload.offset).value
    body = ctypes.string_at(payload, request.payload_len) if payload else b""
    try:
        fields = parse_qsl(body.decode(), keep_blank_values=True, errors="strict")
    except ValueError:
        return ""  # a page in UTF-8 would send other bytes
    replaced = {KEY, *re.findall(r'\bname="([^"]*)"', hidden)}
    fields = [*(field for field in fields if field[0] not in replaced), (KEY, str(uuid4()))]
    inputs = "".join(f'<input type="hidden" name="{escape(name)}" value="{escape(text)}">' for name, text in fields)
    return f'<form method="post">{hidden}{inputs}<button>Send it again as a new one</button></form>'
