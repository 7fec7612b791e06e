"""Parses ``Cookie`` and ``Set-Cookie`` (RFC 6265).

This module and ``src/header_fields/cookie.rs`` are both tested against ``tests/vectors/cookie_syntax.txt``.
"""

from __future__ import annotations

import calendar
import re
from string import whitespace
from typing import Dict, List, NamedTuple, Optional

_SECONDS = re.compile(r"[+-]?[0-9]{1,18}")
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_DATE_TOKEN = re.compile(r"[0-9a-z:]+")
_DATE_PARTS = {
    "time": re.compile(r"[0-9]{1,2}:[0-9]{1,2}:[0-9]{1,2}(?![0-9])"),
    "day": re.compile(r"[0-9]{1,2}(?![0-9])"),
    "month": re.compile("|".join(_MONTHS)),
    "year": re.compile(r"[0-9]{2,4}(?![0-9])"),
}


class Cookie(NamedTuple):
    """A ``name=value`` pair: a cookie, or an attribute of ``Set-Cookie``. Each part is trimmed."""

    text: str
    """The whole pair."""
    name: str
    """The text before the first ``=``, or all of it."""
    value: str
    """The text after the first ``=``, or nothing."""

    @property
    def is_nameless(self) -> bool:
        """Whether the pair has no ``=``. For a browser, it is then a value with an empty name."""
        return self.name == self.text


class SetCookie(NamedTuple):
    """One line of ``Set-Cookie``."""

    cookie: Cookie
    attributes: List[Cookie]

    def is_expired(self, now: float) -> bool:
        """Returns whether a client that receives this line at the Unix time ``now`` deletes the cookie.

        ``Max-Age`` overrides ``Expires``, and the last valid value of each applies (RFC 6265, 5.3).
        """
        for text in self._values_from_last("max-age"):
            if _SECONDS.fullmatch(text):
                return int(text) <= 0
        for text in self._values_from_last("expires"):
            if (expiry := _parse_date(text)) is not None:
                return expiry <= now
        return False

    def _values_from_last(self, name: str) -> List[str]:
        return [attribute.value for attribute in reversed(self.attributes) if attribute.name.lower() == name]


def parse_cookies(line: str) -> List[Cookie]:
    """Returns the cookies in a ``Cookie`` header."""
    return [cookie for cookie in map(_parse_pair, line.split(";")) if cookie.text]


def parse_set_cookie(line: str) -> SetCookie:
    pair, _, attributes = line.partition(";")
    return SetCookie(_parse_pair(pair), parse_cookies(attributes))


def _parse_pair(pair: str) -> Cookie:
    # By default, `strip` would also remove the last byte of a UTF-8 character that was decoded as Latin-1.
    name, _, value = pair.partition("=")
    return Cookie(pair.strip(whitespace), name.strip(whitespace), value.strip(whitespace))


def _parse_date(text: str) -> Optional[int]:
    """Parses a date into a Unix time (RFC 6265, 5.1.1). A date without a time means midnight, as for curl.

    The standard library's parsers each reject some of the dates with which applications delete cookies.
    """
    found: Dict[str, str] = {}
    for token in _DATE_TOKEN.findall(text.lower()):
        for part, pattern in _DATE_PARTS.items():
            if part not in found and (match := pattern.match(token)):
                found[part] = match.group()
                break
    day = int(found.get("day", 0))
    if not 1 <= day <= 31 or "month" not in found or "year" not in found:
        return None
    year = int(found["year"])
    if year < 100:
        year += 2000 if year < 70 else 1900
    month = _MONTHS.index(found["month"]) + 1
    hour, minute, second = map(int, found.get("time", "0:0:0").split(":"))
    return calendar.timegm((year, month, day, hour, minute, second))
