"""Validates the options of tables, middlewares and clients at construction.

Each error names the option, its value and a correct example.
"""

from __future__ import annotations

import re
from datetime import timedelta
from operator import index
from typing import Any, Callable, Iterable, Tuple, Type, TypeVar, Union

from ..errors import InvalidArgument
from .signatures import signature_of

URL = re.compile(r"[a-z][a-z0-9+.-]*:", re.ASCII | re.IGNORECASE)
HEADER = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+", re.ASCII)
HOST = re.compile(r"\*|[^\s/?#@*]+")
PAGE = re.compile(r"/[^\s?#]*|[^\s/?#]+")  # A path segment has no slash.
STATUSES = range(100, 600)
FALSE_STRINGS = ("0", "false", "no", "off")  # These strings are truthy in Python.
NO_LIMIT = 2**64 - 1

Duration = Union[float, timedelta]
"""A number of seconds, or a ``timedelta``."""
T = TypeVar("T")


def in_seconds(duration: Union[T, timedelta]) -> Union[T, float]:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def _invalid(error: Type[Exception], name: str, value: Any, expected: str, example: Any) -> Exception:
    return error(f"{name}={value!r}: pass {expected}, such as {name}={example!r}")


def seconds(name: str, value: Any, example: float, *, positive: bool = False) -> float:
    expected = "a number of seconds above 0" if positive else "a number of seconds, not below 0"
    number: float = in_seconds(value)
    try:
        fits = number > 0 if positive else number >= 0
    except TypeError:
        raise _invalid(TypeError, name, value, expected, example) from None
    if not fits:  # This also rejects NaN.
        raise _invalid(InvalidArgument, name, value, expected, example)
    return number


def whole(name: str, value: Any, example: int, *, least: int = 0) -> int:
    expected = f"a whole number from {least} on"
    if isinstance(value, float):
        if value == float("inf"):
            return NO_LIMIT
        if value.is_integer():  # This accepts literals such as 1e6.
            value = int(value)
    try:
        number = index(value)
    except TypeError:
        raise _invalid(TypeError, name, value, expected, example) from None
    if not least <= number < 2**64:
        raise _invalid(InvalidArgument, name, value, expected, example)
    return number


def flag(name: str, value: Any) -> bool:
    """Returns the truth value. Strings such as "false" are rejected, because they are truthy."""
    if isinstance(value, str) and value.strip().lower() in FALSE_STRINGS:
        raise _invalid(TypeError, name, value, "True or False", True)
    return bool(value)


def no_memory_limits(url: str, max_completed: Any, max_completed_bytes: Any, weigher: Any) -> None:
    """Rejects the limits that a store would ignore."""
    if max_completed_bytes is not None and not url.startswith("sqlite:"):
        raise InvalidArgument(
            "max_completed_bytes applies only to in-memory tables and to SQLite; remove the option, and limit the size "
            "of this store with completed_ttl"
        )
    for name, value in {"max_completed": max_completed, "weigher": weigher}.items():
        if value is not None:
            raise InvalidArgument(
                f"{name} applies only to in-memory tables; remove the option, and limit the size of a store with "
                "completed_ttl"
            )


def at_most_once(value: Any, on_lease_expired: Any) -> Any:
    """Returns the effective ``on_lease_expired``. ``at_most_once=True`` implies ``on_lease_expired="hold"``."""
    if value is None or not flag("at_most_once", value):
        return on_lease_expired
    if on_lease_expired == "take_over":
        raise InvalidArgument("at_most_once=True is the opposite of on_lease_expired='take_over': leave that out")
    return "hold"


def choice(name: str, value: Any, values: Tuple[str, ...]) -> int:
    """Returns the index of the value among the allowed ones."""
    if value not in values:
        raise _invalid(InvalidArgument, name, value, f"one of {', '.join(values)}", values[0])
    return values.index(value)


def function(name: str, value: Any, example: str) -> None:
    if not callable(value):
        raise TypeError(f"{name}={value!r}: pass a function, such as {name}={example}")


def application(app: Any, takes: int) -> None:
    """Checks that an application accepts this many arguments: 2 in WSGI, 3 in ASGI."""
    function("app", app, "application")
    try:
        parameters = signature_of(app, follow_wrapped=False)
    except Exception:  # Compiled code may have no signature.
        return
    try:
        parameters.bind(*range(takes))
    except TypeError:
        other = "onceflight.asgi" if takes == 2 else "onceflight.wsgi"
        raise TypeError(f"this application can't be called with {takes} arguments: use {other}.Idempotency") from None


def text(name: str, value: Any, example: str) -> None:
    if not isinstance(value, str):
        raise _invalid(TypeError, name, value, "text", example)


def url(name: str, value: Any) -> None:
    """Checks only for a URL scheme. The store validates the rest when it is opened."""
    error = TypeError if not isinstance(value, str) else None if URL.match(value) else InvalidArgument
    if error is not None:  # The message omits the value, which may contain a password.
        raise error(f"{name} isn't a URL: pass that of a store, such as {name}='sqlite:/var/lib/shop/once.db'")


def _texts(name: str, value: Any, expected: str, example: str, is_valid: Callable[[str], object]) -> Tuple[str, ...]:
    if isinstance(value, (str, bytes)) or not isinstance(value, Iterable):
        raise _invalid(TypeError, name, value, expected, [example])
    texts = tuple(value)
    if not all(isinstance(text, str) and is_valid(text) for text in texts):
        raise _invalid(InvalidArgument, name, value, expected, [example])
    return texts


def headers(name: str, value: Any, example: str) -> Tuple[str, ...]:
    """Validates a list of header names."""
    return _texts(name, value, "a list of header names", example, lambda it: all(map(HEADER.fullmatch, it.split())))


def hosts(name: str, value: Any, example: str) -> Tuple[str, ...]:
    """Validates a list of host names, each with an optional port, or ``*``."""
    return _texts(name, value, "a list of host names", example, HOST.fullmatch)


def pages(name: str, value: Any, example: str) -> Tuple[str, ...]:
    """Validates a list of paths or path segments."""
    return _texts(name, value, "a list of paths, or of their parts", example, PAGE.fullmatch)


def successes(name: str, value: Any) -> Tuple[int, int]:
    """Validates the pair of statuses for a first success and for a replayed one."""
    try:
        first, repeated = map(index, value)
    except (TypeError, ValueError):
        raise _invalid(TypeError, name, value, "two statuses", (201, 200)) from None
    if first not in STATUSES or repeated not in STATUSES:
        raise _invalid(InvalidArgument, name, value, "two statuses", (201, 200))
    return first, repeated


def secret(name: str, value: Any) -> None:
    if not isinstance(value, bytes):
        raise TypeError(f"{name} is no bytes: pass 16 bytes, such as {name}=bytes.fromhex(...) of 32 digits")
    if len(value) != 16:
        raise InvalidArgument(f"{name} has {len(value)} bytes: pass 16, such as {name}=bytes.fromhex(...) of 32 digits")
