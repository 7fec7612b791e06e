"""Detects values that change in a round trip through a serializer, whose format has fewer types than Python."""

from __future__ import annotations

import dataclasses
from collections import deque
from datetime import datetime, time
from typing import Any, Iterator, List, Tuple

from .third_party import model_classes, model_state


def change_of(value: Any, read: Any) -> str:
    """Describes the first part that has changed, such as "a key of type int comes back as str"."""
    parts: List[Tuple[str, Any, Any]] = [("value", value, read)]
    for role, before, after in parts:  # The loop appends to the list.
        if type(before) is not type(after):
            return f"a {role} of type {type(before).__name__} comes back as {type(after).__name__}"
        if isinstance(before, (datetime, time)) and before.tzname() != after.tzname():
            return f"the time zone {before.tzname()} comes back as {after.tzname()}"
        parts += _parts(before, after)
    return ""


def _parts(before: Any, after: Any) -> Iterator[Tuple[str, Any, Any]]:
    if isinstance(before, dict):
        yield from (("key", one, other) for one, other in zip(before, after))
        before, after = before.values(), after.values()
    elif isinstance(before, (set, frozenset)):  # The order of a set is arbitrary, so its items are sorted by type.
        before, after = (sorted(each, key=lambda item: type(item).__name__) for each in (before, after))
    elif dataclasses.is_dataclass(before):
        names = [field.name for field in dataclasses.fields(before)]
        before, after = ([getattr(each, name) for name in names] for each in (before, after))
    elif isinstance(before, model_classes()):
        before, after = model_state(before).values(), model_state(after).values()
    elif not isinstance(before, (list, tuple, deque)):
        return
    yield from (("value", one, other) for one, other in zip(before, after))
