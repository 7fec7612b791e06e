"""A serializer for work that matters only for its effect, such as a handler of messages.

With ``serializer=no_result``, a store records that the work was done, whatever the work returned, and ``run`` returns
None to every caller. That includes a key whose cached result another serializer wrote, or could not write. A table in
memory uses no serializer, and still returns the work's result. A generator with ``@dedupe`` needs another serializer,
because its items are its result.

The record is JSON's ``null``, which the default serializer reads as None too.
"""

from __future__ import annotations

__all__ = ["dumps", "loads"]


def dumps(value: object) -> str:
    """Discards the value."""
    return "null"


def loads(data: str | bytes) -> None:
    """Returns None for any record."""
