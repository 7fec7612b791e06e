"""Converts replays and rejections to Django responses. Browsers get a page, and API clients a problem document."""

from __future__ import annotations

from http.cookies import SimpleCookie
from pathlib import Path

from django.http import HttpRequest, HttpResponse
from django.middleware.csrf import get_token
from django.template import Context, Engine, TemplateDoesNotExist
from django.template.loader import render_to_string
from django.utils.html import format_html
from django.utils.safestring import mark_safe

from .._http import pages
from .._http.rules import Answer

TEMPLATE = "onceflight/refused.html"

PARTS = pages.PARTS + "\n{form}"
"""The format in which the C library returns the values for the template."""

TOKEN = '<input type="hidden" name="csrfmiddlewaretoken" value="">'
"""A placeholder for the CSRF field. The token is generated only when a form is shown, because generating it sets a
cookie.
"""


def to_response(request: HttpRequest, source: Answer) -> HttpResponse:
    headers = {name: value for name, value in source.headers if name.lower() != "set-cookie"}
    body = source.body
    if headers.get("Content-Type", "").startswith("text/html") and "Idempotent-Replayed" not in headers:
        body = _page(request, body).encode()
    response = HttpResponse(body, status=source.code, headers=headers)
    if "Location" in headers:
        response.url = headers["Location"]  # Django's redirect responses have this attribute.
    for name, value in source.headers:
        if name.lower() == "set-cookie":
            response.cookies.update(SimpleCookie(value))
    return response


def _page(request: HttpRequest, parts: bytes) -> str:
    *lines, form = parts.split(b"\n", 5)
    problem = pages.read(b"\n".join(lines))
    if form:
        token = format_html('<input type="hidden" name="csrfmiddlewaretoken" value="{}">', get_token(request))
        problem = problem._replace(form=mark_safe(form.decode().replace(TOKEN, token)))
    context = {"problem": problem}
    try:
        return str(render_to_string(TEMPLATE, context, request))
    except TemplateDoesNotExist:  # The project's template engines don't search application directories.
        engine = Engine(dirs=[str(Path(__file__).parent / "templates")])
        return str(engine.get_template(TEMPLATE).render(Context(context)))
