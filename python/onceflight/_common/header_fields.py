"""Parses comma-separated header values by the rules of ``src/header_fields``."""

from __future__ import annotations

import re
from typing import FrozenSet, List

_QUOTED_STRING = re.compile(r'"(?:[^"\\]|\\.)*"', re.DOTALL)
_DELIMITER = re.compile(r'[,"]')


def members(line: str) -> List[str]:
    """Returns the members of a list, trimmed and without the empty ones (RFC 9110, 5.6.1).

    A comma within a quoted string separates nothing. A quote that is never closed is an ordinary character, so that it
    cannot hide a later member such as ``private``.
    """
    parts = []
    start = 0
    position = 0
    while delimiter := _DELIMITER.search(line, position):
        if delimiter.group() == ",":
            parts.append(line[start : delimiter.start()])
            start = position = delimiter.end()
        elif quoted := _QUOTED_STRING.match(line, delimiter.start()):
            position = quoted.end()
        else:
            break
    unquoted, *others = line[position:].split(",")
    parts += [line[start:position] + unquoted, *others]
    return [part.strip() for part in parts if part.strip()]


def name_of(member: str) -> str:
    """Returns a member in lower case and without its argument, such as ``max-age`` for ``Max-Age=9``."""
    return member.partition("=")[0].strip().lower()


def names(line: bytes) -> FrozenSet[str]:
    """Returns the names of the directives in ``Cache-Control``, or of the headers in ``Vary``."""
    return frozenset(map(name_of, members(line.decode("latin-1"))))
