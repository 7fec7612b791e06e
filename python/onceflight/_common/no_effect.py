"""Decides for which keys a ``NothingHappened`` speaks.

It releases every key that it passes through, up to and including the first that has ``at_most_once``. The work of a
key further out may have had an effect before it called the inner work, so for that key it is an ordinary exception.

The exception records when it has released such a key. Work that started later has raised the same object again.
Each follower gets its own copy, because that record concerns only the keys around one caller.

A subclass may be frozen, or have its own constructors, so neither step calls the subclass's methods.
"""

from __future__ import annotations

from contextlib import suppress
from types import MemberDescriptorType

from ..errors import NothingHappened
from .clock import logical_time


def reports_no_effect(error: BaseException | None, started_at: int) -> bool:
    """Returns whether ``error`` says that the work which started at this logical time had no effect."""
    return isinstance(error, NothingHappened) and error._released_at < started_at


def consume(error: BaseException | None) -> None:
    """Records that ``error`` has released a key with ``at_most_once``."""
    if isinstance(error, NothingHappened):
        object.__setattr__(error, "_released_at", logical_time())


def unshared(error: BaseException) -> BaseException:
    """Returns a copy of a ``NothingHappened`` in its current state, or any other exception itself."""
    if not isinstance(error, NothingHappened):
        return error
    kind = type(error)
    builtin = next(base for base in kind.__mro__ if base.__module__ == "builtins")
    clone: BaseException = builtin.__new__(kind, *error.args)
    vars(clone).update(vars(error))
    for name in ("args", "__cause__", "__context__"):
        object.__setattr__(clone, name, getattr(error, name))
    # These descriptors cover `__suppress_context__`, and the `__slots__` of subclasses.
    for base in kind.__mro__:
        for member in vars(base).values():
            if isinstance(member, MemberDescriptorType):
                with suppress(AttributeError):
                    member.__set__(clone, member.__get__(error))
    return clone.with_traceback(error.__traceback__)
