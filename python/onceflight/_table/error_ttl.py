"""``error_ttl``: which exceptions are cached, and how a caller raises one that it has read from a store.

The library decides what a cached failure means for other callers and for a stale result. See ``Response::FAILED``.

A store holds only an exception's text and the names of its classes. The reader looks for those names among the classes
that its own ``error_ttl`` lists and their subclasses, so nothing is imported. It raises an exception that inherits both
from the closest such class and from ``CalleeFailed``, so that the program's ``except`` clauses still match.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NoReturn, cast

from .._common.checks import Duration
from .._native import Request, to_ms
from ..errors import CalleeFailed, InvalidArgument

if TYPE_CHECKING:
    from ..outcome import Grant

ErrorTtl = Mapping[Any, Duration]
"""Durations by exception class. The keys are ``Any`` because a mapping is invariant in the type of its keys."""

MAX_RESTORED_CLASSES = 256


def check_error_ttl(error_ttl: ErrorTtl, at_most_once: bool) -> dict[type, int]:
    """Returns the TTLs in milliseconds, or raises if the option cannot be used."""
    if not isinstance(error_ttl, Mapping) or not all(map(_is_exception_class, error_ttl)):
        raise TypeError(
            f"error_ttl={error_ttl!r}: pass a dict of seconds by subclass of Exception, such as "
            "error_ttl={ConnectionError: 5}"
        )
    if at_most_once and error_ttl:
        raise InvalidArgument("error_ttl repeats failed work, which at_most_once forbids: use another table for it")
    return {kind: to_ms(ttl, 0) for kind, ttl in error_ttl.items()}


def _is_exception_class(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, Exception)


def failure_ttl_ms(request: Request | None, grant: Grant, error: Exception) -> int:
    """Returns how long the exception of a lead's work is cached, or 0. The closest listed class decides."""
    if request is None or not request.error_ttl_ms:
        return 0
    listed = request.error_ttl_ms
    ttl_ms: int = next((listed[kind] for kind in type(error).__mro__ if kind in listed), 0)
    # A completion would discard the checkpoint, and the next leader would repeat its steps.
    return 0 if ttl_ms and grant.has_checkpoint() else ttl_ms


def class_names(error: Exception) -> list[str]:
    """Returns the names that a cached failure's record has, closest class first."""
    kinds = [kind for kind in type(error).__mro__ if issubclass(kind, Exception)]
    # If the record named a restored class, each reader would derive another class from the last one.
    return [_name_of(kind) for kind in kinds if kind.__module__ != __name__]


def _name_of(kind: type) -> str:
    # A process that `multiprocessing` has spawned imports the parent's script under another name.
    module = "__main__" if kind.__module__ == "__mp_main__" else kind.__module__
    return f"{module}.{kind.__qualname__}"


def restore(listed: Iterable[type], failed: CalleeFailed, record: bytes) -> CalleeFailed | None:
    """Returns the exception to raise in place of ``failed``, or None unless it is cached and of a listed class."""
    if not (listed and failed.kind):  # Other languages store only a text.
        return None
    names = json.loads(record).get("classes", ())
    known = {_name_of(kind): kind for kind in _named_subclasses(listed, names)}
    for name in filter(known.__contains__, names):
        # The text starts with the original class's name, which a traceback would then show twice.
        text = str(failed).partition(": ")[2] if name == names[0] else str(failed)
        with suppress(TypeError):  # Some classes cannot be subclassed, or allocated without their arguments.
            return _new_restored(known[name], text, failed.kind)
    return failed if known else None


def _named_subclasses(kinds: Iterable[type], names: list[str]) -> Iterator[type]:
    for kind in kinds:
        if _name_of(kind) in names:
            yield kind
            yield from _named_subclasses(type.__subclasses__(kind), names)


def _new_restored(base: type, text: str, original: str) -> CalleeFailed:
    """Creates the exception without its class's constructor, whose arguments are unknown."""
    builtin: Any = next(kind for kind in base.__mro__ if kind.__module__ == "builtins")
    # A group cannot be empty, and its own members are not stored.
    arguments = (text, [CalleeFailed(text, original)]) if builtin.__name__.endswith("ExceptionGroup") else ()
    error = builtin.__new__(_restored_class(base), *arguments)
    object.__setattr__(error, "args", (text,))
    vars(error)["kind"] = original
    return cast(CalleeFailed, error)


@lru_cache(maxsize=MAX_RESTORED_CLASSES)
def _restored_class(base: type) -> type:
    def reduce(error: CalleeFailed) -> tuple[object, ...]:
        return _new_restored, (base, str(error), vars(error)["kind"])

    # The methods of `base` would read attributes that its constructor has not set.
    members = {
        "__module__": __name__,
        "__str__": Exception.__str__,
        "__repr__": Exception.__repr__,
        "__eq__": Exception.__eq__,
        "__hash__": Exception.__hash__,
        "__getattr__": _explain_missing_attribute,
        "__reduce__": reduce,
    }
    return type(base.__name__, (base, CalleeFailed), members)


def _explain_missing_attribute(error: CalleeFailed, name: str) -> NoReturn:
    raise AttributeError(
        f"this {type(error).__name__} has no attribute {name!r}, because error_ttl stores only an exception's class "
        "and text. Read the attribute inside the function, or remove the class from error_ttl"
    )
