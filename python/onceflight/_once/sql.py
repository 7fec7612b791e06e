"""Decides from its text whether SQL may write. An unknown statement may, as a retry would repeat a missed write."""

from __future__ import annotations

import re
from typing import Any

_READS = "SELECT VALUES TABLE SHOW DESCRIBE DESC DECLARE FETCH CLOSE PREPARE DEALLOCATE"
_CONTROLS = "SET RESET USE PRAGMA LOCK UNLOCK BEGIN START COMMIT END ROLLBACK SAVEPOINT RELEASE"
_HARMLESS = frozenset(f"{_READS} {_CONTROLS}".split())
_PREFIXES = ("WITH", "EXPLAIN")
"""The keywords that can precede both a read and a write."""

_TOKEN = re.compile(r"""(?P<name>"[^"]*"|`[^`]*`)|'[^']*'|/\*(?!!).*?\*/|(?:--|^#)[^\n]*""", re.DOTALL | re.MULTILINE)
"""A quoted name, a string or a comment. MySQL executes the text within ``/*! … */``."""
_FIRST_WORD = re.compile(r"[\s(]*(\w*)")
_WRITE_KEYWORD = re.compile(r"""(?<!["`.])\b(?:INSERT|UPDATE|DELETE|INTO)\b""", re.IGNORECASE)
_ROW_LOCK = re.compile(r"\bFOR\s+(?:NO\s+KEY\s+)?UPDATE\b", re.IGNORECASE)
_COUNTED_WRITE = re.compile(r"(?:INSERT|UPDATE|DELETE|REPLACE|MERGE)\b[^;]*;?", re.IGNORECASE)


def bare_text(sql: str) -> str:
    """Returns the SQL without its comments and strings."""
    return _TOKEN.sub(lambda token: token["name"] or " ", sql).strip()


def may_write(text: str) -> bool:
    """Takes the result of `bare_text`, which may have several statements."""
    return any(_is_write(statement) for statement in text.split(";") if statement.strip())


def has_changed_no_rows(text: str, cursor: Any) -> bool:
    """The count is reliable only for one plain write. That of a procedure, for example, omits most of its work."""
    # SQLite counts the rows of a statement with RETURNING only once they are fetched.
    return bool(cursor.rowcount == 0 and cursor.description is None and _COUNTED_WRITE.fullmatch(text))


def _is_write(statement: str) -> bool:
    match = _FIRST_WORD.match(statement)
    keyword = match[1].upper() if match else ""
    if keyword in _HARMLESS:
        return False
    return keyword not in _PREFIXES or _WRITE_KEYWORD.search(_ROW_LOCK.sub("", statement)) is not None
