"""Finds the fresh result of a decorated function's call without the library. See ``_table.hits`` for why that is safe.

Encoding a key takes longer than the rest of a hit, so a call is first looked up by its *alias*: a hashable value that
is equal for two calls only if their keys are. Only immutable built-in types can be part of an alias, and no subclasses.

In a default key, an enum's member can be part of an alias too. The member is represented by its ``id``, because members
with different keys can be equal. Other classes and their instances have no alias, so their keys are encoded every time.
"""

from __future__ import annotations

import sys
from collections.abc import Hashable
from datetime import date
from enum import Enum, EnumMeta
from inspect import getattr_static
from typing import TYPE_CHECKING, Any, Callable
from uuid import UUID

from .._common.clock import now
from .._common.fork import is_reset_pending, process_marker
from .._values.names import is_empty
from .owners import number_of

if TYPE_CHECKING:
    from .._objects import Objects, Outcome
    from ..dedupe import Names
    from ..table import Table

ATOMS = frozenset((int, str, type(None)))
"""Values of these types never equal a value of another of these types, so they are an alias by themselves."""

TYPED = ATOMS | {bool, bytes, date, float, UUID}
"""An alias with one of the other types also lists the types, because 1, 1.0 and True have different keys."""

_ENUM_BASES = (Enum, bytes, int, str)
"""An enum has an alias only if it inherits ``==`` and its hash from one of these types."""

_NO_ALIASES: dict[Hashable, Outcome] = {}


class FastPath:
    __slots__ = ("_arguments", "_function", "_key", "_names", "_table")

    def __init__(self, table: Table, names: Names, key: Callable[..., object] | None) -> None:
        self._table = table
        self._names = names
        self._key = key
        self._arguments = names.arguments
        self._function = object()  # The table must not keep the function alive through its aliases.

    def find(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Outcome | bytes:
        """Returns the call's fresh outcome, or else its key. This is one function, because each call costs a tenth of
        a hit.
        """
        alias: Any
        value: Any = None
        if self._key is None:
            alias = self._typed_alias(args, kwargs) if kwargs else args
            for argument in args:
                if type(argument) not in ATOMS and alias is args:
                    alias = self._typed_alias(args, kwargs)
                    break
        else:
            alias = value = self._key(*args, **kwargs)
            if type(value) not in ATOMS and not (type(value) is tuple and ATOMS.issuperset(map(type, value))):
                alias = None

        objects = self._table._objects
        hits = objects.hits
        outcome = hits.aliases.get(self._function, _NO_ALIASES).get(alias)
        if outcome is None or outcome.fresh_until <= now() or (not process_marker[0] and is_reset_pending()):
            name = self._names.of(args, kwargs) if self._key is None else self._names.of(args, kwargs, value)
            outcome = objects.kept.get(name)
            if outcome is None or not self._may_serve(objects, name, outcome, alias, args, kwargs):
                return name
        next(hits.counter)
        if objects.popularity is not None:
            objects.popularity.record_hit(outcome)
        return outcome

    def _may_serve(
        self,
        objects: Objects,
        name: bytes,
        outcome: Outcome,
        alias: Hashable,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> bool:
        if outcome.fresh_until <= now() or (not process_marker[0] and is_reset_pending()):
            return False
        if outcome.is_confirmed:
            return True
        if alias is not None and not self._determines_key(alias, [*args, *kwargs.values()]):
            alias = None
        return objects.hits.confirm(objects, name, outcome, self._function, alias)

    def _determines_key(self, alias: Hashable, values: list[Any]) -> bool:
        """Returns whether every call with this alias has the same key."""
        if self._arguments is not None:
            members = (value for value in values if isinstance(type(value), EnumMeta))
            return not self._arguments.has_mutable_default and all(map(_has_constant_key, members))
        # A method's key may also depend on its instance, and an empty key is valid only for a call without arguments.
        return self._names.owners is None and not is_empty(alias)

    def _typed_alias(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Hashable:
        """Returns the alias of a call with keywords, with an instance, or with other types than ``ATOMS``, or None."""
        types: list[type] = []
        values = []
        for value in (*args, *kwargs.values()) if kwargs else args:
            kind = type(value)
            if kind in ATOMS:
                values.append(value)
            elif not types and args and self._arguments is not None and self._arguments.identifies_instance(value):
                values.append(number_of(value, self._names.title))
            elif kind in TYPED:
                if kind is float and not value:  # 0.0 and -0.0 are equal, but have different keys.
                    return None
                values.append(value)
            elif isinstance(kind, EnumMeta) and _is_bound(kind):
                values.append(id(value))
            else:
                return None
            types.append(kind)
        return (tuple(types), *values, *kwargs)


def _is_bound(kind: type) -> bool:
    """Returns whether a class is still found under its name. Every call checks this, because the keys of an enum's
    members change when that name is rebound. An alias would then serve a result that ``forget`` cannot find.
    """
    found: Any = sys.modules.get(kind.__module__)
    for part in kind.__qualname__.split("."):
        found = getattr(found, part, None)
    return found is kind


def _has_constant_key(member: Any) -> bool:
    """Returns whether the ``id`` of an enum's member stands for one key, for as long as the enum's name is bound."""
    kind: Any = type(member)
    if not any(kind.__eq__ is base.__eq__ and kind.__hash__ is base.__hash__ for base in _ENUM_BASES):
        return False
    # The key contains the member's name or its value, which an enum may compute anew each time.
    if any(getattr_static(kind, name, None) is not vars(Enum)[name] for name in ("name", "value")):
        return False
    is_keyed_by_value = issubclass(kind, (bytes, int, str))
    if is_keyed_by_value and type(member.value) not in TYPED:
        return False
    # The alias keeps the class alive, and the class keeps its declared members. Any other member, such as one that
    # ``_missing_`` has created, may be freed, and another object would then get its ``id``.
    return kind.__members__.get(member.name) is member
