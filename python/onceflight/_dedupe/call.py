"""Keeps a call's result under the key of its own arguments, although the work may run after the caller has returned.

A caller that has received a stale result may modify its arguments while the background refresh still reads them. With
the default key, the refresh therefore gets deep copies. With ``key=`` and ``background=True``, the arguments may be
objects that must not be copied, such as a connection pool, so the key is computed again, and the result is discarded if
the key has changed.
"""

from __future__ import annotations

import dataclasses
import weakref
from contextlib import suppress
from copy import deepcopy
from datetime import date
from functools import partial
from typing import TYPE_CHECKING, Any, Callable
from uuid import UUID

from .._table.background import current_call
from .._values.names import to_name
from .container_copies import ContainerCopies

if TYPE_CHECKING:
    from ..dedupe import Names
    from .arguments import ArgumentKey


class Call(partial):  # type: ignore[type-arg]
    """One call of a decorated function. Inside a ``with`` block, it is the table's ``current_call``.

    It is a ``partial``, so that the table's checks and log messages find the function's code.
    """

    def __new__(cls, fn: Callable[..., Any], *_: Any) -> Call:
        return super().__new__(cls, fn)

    def __init__(
        self, fn: Callable[..., Any], names: Names, name: bytes, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        self._fn = fn  # `func` lacks the arguments of a function that is a `partial` itself.
        self._names = names
        self._name = name
        self._args = args
        self._kwargs = kwargs
        self._fingerprint: bytes | None = None
        self._has_copies = False
        self.has_started = False
        self.is_refresh = False

    def __call__(self) -> Any:
        self.has_started = True
        spellings = self._names.spellings
        if spellings is None or not spellings.needs_generation(self._name):
            return self._fn(*self._args, **self._kwargs)
        key = spellings.generation_key(self._args, self._kwargs)  # The function may change its arguments.
        return spellings.generations.outlast(key, self._fn(*self._args, **self._kwargs))

    def __enter__(self) -> Call:
        self._token = current_call.set(weakref.ref(self))
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(ValueError):  # The garbage collector closes an unfinished coroutine in another context.
            current_call.reset(self._token)

    def prepare_for_background(self) -> bool:
        """Returns False if the function must run before its caller continues."""
        if self._names.arguments is not None:
            return self._copy_deeply(self._names.arguments)
        try:
            self._fingerprint = self._current_fingerprint()
        except Exception:
            return False
        return True

    def copy_containers(self, copies: ContainerCopies) -> None:
        """Replaces the lists and dicts among the arguments of a call that has the default key."""
        if self._names.arguments is not None:
            self._args = tuple(map(copies.copy, self._args))
            self._kwargs = {name: copies.copy(value) for name, value in self._kwargs.items()}

    def _copy_deeply(self, arguments: ArgumentKey) -> bool:
        """Replaces the arguments with deep copies, and returns whether it did."""
        uncopied = {id(value): value for value in arguments.compared_by_identity(self._args, self._kwargs)}
        memo = dict(uncopied)
        try:
            args, kwargs = deepcopy((self._args, self._kwargs), memo)
            # The caller would never see what the refresh writes to such a field of a copy, such as a new token.
            if any(_has_writable_ignored_field(memo[address]) for address in memo.keys() - uncopied.keys()):
                return False
            # A class can define `__deepcopy__` so that its copy is a different value.
            if self._names.of(args, kwargs) != self._name:
                return False
        except Exception:
            return False
        self._args = args
        self._kwargs = kwargs
        self._has_copies = True
        return True

    def has_changed(self) -> bool:
        """Returns whether the arguments now have another key or fingerprint than when the call was prepared."""
        if self._has_copies:
            return False
        try:
            name = self._names.of(self._args, self._kwargs)
            return name != self._name or self._current_fingerprint() != self._fingerprint
        except Exception:  # The caller may have removed the item that `key` reads.
            return True

    def _current_fingerprint(self) -> bytes | None:
        fingerprint = self._names.fingerprint
        payload = None if fingerprint is None else fingerprint(*self._args, **self._kwargs)
        return None if payload is None else to_name(payload)


def _has_writable_ignored_field(value: Any) -> bool:
    """Returns whether this is a dataclass with a ``compare=False`` field that can be assigned or changed in place."""
    if not dataclasses.is_dataclass(type(value)):
        return False
    ignored = [getattr(value, field.name) for field in dataclasses.fields(value) if not field.compare]
    if not value.__dataclass_params__.frozen:
        return bool(ignored)
    # `deepcopy` returns an immutable value itself, except for dates and UUIDs.
    return any(not isinstance(item, (date, UUID)) and deepcopy(item) is not item for item in ignored)
