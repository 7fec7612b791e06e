"""What people and programs read who are refused something. The C library has the texts, and the usual page."""

from __future__ import annotations

from typing import Any, Callable, Dict, NamedTuple, Union

PARTS = "{name}\n{status}\n{title}\n{payment}\n{advice}"
"""A template that gives each part of a page a line."""
FORM = b"<!-- form -->"
"""What the library puts in place of ``{form}``."""


class Problem(NamedTuple):
    """Why a request was refused, in words for a customer."""

    name: str
    """Such as ``in-progress``: the last part of the problem's type, which docs/http.md lists."""
    status: int
    title: str
    """What happened."""
    payment: str
    """Whether the customer has paid."""
    advice: str
    """What to do."""
    form: str = ""
    """HTML, and often empty: a button that asks for the answer again."""


Page = Union[str, Callable[[Problem], str]]
"""A page as a template, with the names of a `Problem`'s parts in braces, or as a function."""

Document = Callable[[Dict[str, Any]], Any]
"""Takes a problem document, and returns what programs get as JSON in its place."""


def template(page: Union[Page, None]) -> Union[str, None]:
    """What the library is to fill in."""
    return page if page is None or isinstance(page, str) else PARTS


def read(parts: bytes, form: str = "") -> Problem:
    """What the library has made of ``PARTS``."""
    name, status, title, payment, advice = parts.decode().split("\n")
    return Problem(name, int(status), title, payment, advice, form)
