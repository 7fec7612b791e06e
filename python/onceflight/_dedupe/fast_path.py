"""Finds the fresh result of a decorated function's call without the library. See ``_table.hits`` for why that is safe.

Encoding a key takes longer than the rest of a hit, so a call is first looked up by its *alias*: a hashable value that
is equal for two calls only if their keys are. Only immutable built-in types can be part of an alias, and no subclasses.
"""

from __future__ import annotations

from collections.abc import Hashable
from datetime import date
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
            if outcome is None or not self._may_serve(objects, name, outcome, alias):
                return name
        next(hits.counter)
        if objects.popularity is not None:
            objects.popularity.record_hit(outcome)
        return outcome

    def _may_serve(self, objects: Objects, name: bytes, outcome: Outcome, alias: Hashable) -> bool:
        if outcome.fresh_until <= now() or (not process_marker[0] and is_reset_pending()):
            return False
        if outcome.is_confirmed:
            return True
        if not self._determines_key(alias):
            alias = None
        return objects.hits.confirm(objects, name, outcome, self._function, alias)

    def _determines_key(self, alias: Hashable) -> bool:
        """Returns whether every call with this alias has the same key."""
        if self._arguments is not None:
            return not self._arguments.has_mutable_default
        # A method's key may also depend on its instance, and an empty key is valid only for a call without arguments.
        return self._names.owners is None and not is_empty(alias)

    def _typed_alias(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Hashable:
        """Returns the alias of a call with keywords, with an instance, or with other types than ``ATOMS``, or None."""
        values = [*args, *kwargs.values()] if kwargs else [*args]
        types = compared_types = tuple(map(type, values))
        if args and self._arguments is not None and self._arguments.identifies_instance(args[0]):
            values[0] = number_of(args[0], self._names.title)
            compared_types = types[1:]
        if not TYPED.issuperset(compared_types):
            return None
        # 0.0 and -0.0 are equal, but have different keys.
        if float in compared_types and any(type(value) is float and not value for value in values):
            return None
        return (types, *values, *kwargs)
