"""Reads the attributes that an object stores, without evaluating its properties."""

from __future__ import annotations

from contextlib import suppress
from types import MemberDescriptorType, ModuleType
from typing import Any


def stored_attributes(value: object) -> dict[str, Any]:
    """Returns a copy of an instance's ``__dict__``, with its slots. A class or a module has none."""
    kind = type(value)
    if issubclass(kind, (type, ModuleType)):
        return {}
    found: dict[str, Any] = {}
    with suppress(Exception):  # The object may have no `__dict__`, or be a proxy without a target.
        found.update(vars(value))
    for base in kind.__mro__:
        for name, member in vars(base).items() if "__slots__" in vars(base) else ():
            if type(member) is MemberDescriptorType:
                with suppress(AttributeError):  # The slot is empty.
                    found[name] = member.__get__(value)
    return found
