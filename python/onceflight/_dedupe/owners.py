"""Separates the results of a method by instance. In memory, each instance has its own results unless ``key`` uses the
instance.

A store outlives the instances, so they cannot be identified there. A warning is issued when two instances share a
method's results.
"""

from __future__ import annotations

import dis
import functools
import inspect
import itertools
import sys
import threading
import weakref
from typing import Any, Callable, Dict, List, Optional, Tuple

from .._common import fork
from .._common.warn import warn

VIEWS = (  # Web frameworks create an instance of these for each request.
    ("aiohttp.web_urldispatcher", "View"),
    ("django.views.generic.base", "View"),
    ("flask.views", "View"),
    ("starlette.endpoints", "HTTPEndpoint"),
    ("tornado.web", "RequestHandler"),
)

_numbers = itertools.count(1)
_known: Dict[int, Tuple[weakref.ref[Any], int]] = {}  # The key is the address of a live object.
# It guards changes of ``_known``, and is reentrant because a weakref callback may run inside.
_lock = threading.RLock()


class Owners:
    """Tracks the instances on which a decorated method is called."""

    def __init__(self, fn: Callable[..., Any], once: Callable[..., Any], durable: bool) -> None:
        self._name, self._once, self._durable = getattr(fn, "__name__", ""), once, durable
        self._kinds: weakref.WeakKeyDictionary[Any, bool] = weakref.WeakKeyDictionary()
        self._first: Optional[weakref.ref[Any]] = None

    def __getstate__(self) -> Tuple[str, Callable[..., Any], bool]:
        """Omits the weak references, so that cloudpickle can send a decorated method to a worker."""
        return self._name, self._once, self._durable

    def __setstate__(self, state: Tuple[str, Callable[..., Any], bool]) -> None:
        self._name, self._once, self._durable = state
        self._kinds, self._first = weakref.WeakKeyDictionary(), None

    def prefix(self, args: Tuple[Any, ...]) -> bytes:
        """Returns the prefix for the key of a call."""
        owner = args[0] if args else None
        kind: Any = owner if isinstance(owner, type) else type(owner)  # A class method receives the class itself.
        is_method = self._kinds.get(kind)
        if is_method is None:
            is_method = self._kinds[kind] = not _is_view(kind) and bool(_members(kind, self._once))
        if not is_method:
            return b""
        if not self._durable:
            return b"%d\0" % number_of(owner, self._name)
        self._check(owner)
        return b""

    def _check(self, owner: Any) -> None:
        try:
            first = self._first = self._first or weakref.ref(owner)
        except TypeError:
            return
        if first() is not owner and self._name:
            text = (
                f"objects of type {type(owner).__name__} share the results of {self._name}, because key does not use "
                "the instance. If they differ, include their ID in the key. If not, pass dedupe a scope="
            )
            warn(text)
            self._name = ""


def _members(kind: Any, fn: Callable[..., Any]) -> List[Any]:
    """The attributes of a class and its bases that are ``fn`` or wrap it, under any name."""
    found = [each for base in kind.__mro__ for each in list(vars(base).values()) if callable(_function_of(each))]
    return [each for each in found if any(fn is one for one in _wrapped(_function_of(each)))]


def _class_name(fn: Callable[..., Any]) -> str:
    """The qualified name of the class whose body defines ``fn``, or an empty string."""
    outer: str = getattr(fn, "__qualname__", "").rpartition(".")[0]
    return "" if outer.endswith("<locals>") or inspect.ismethod(fn) else outer


def receiver_name(fn: Callable[..., Any]) -> str:
    """Returns "self" or "cls" for a method, and otherwise an empty string.

    A decorator cannot see whether ``staticmethod`` will be applied after it, so this relies on the parameter's name.
    """
    try:
        first = next(iter(inspect.signature(fn).parameters), "") if _class_name(fn) else ""
    except (TypeError, ValueError):
        return ""
    return first if first in ("self", "cls") else ""


def check_receiver(fn: Callable[..., Any], action: str, args: Tuple[Any, ...]) -> None:
    """Rejects ``method.forget(x)`` without the instance: a bound method does not bind its function's attributes."""
    outer = _class_name(fn)
    if not outer:
        return
    receiver = receiver_name(fn)
    if not receiver:  # The parameter has an unconventional name, or this is a static method.
        parent: Any = functools.reduce(
            lambda at, name: getattr(at, name, None), outer.split("."), sys.modules.get(fn.__module__)
        )
        members = _members(parent, fn) if isinstance(parent, type) else []
        if not members or any(isinstance(each, staticmethod) for each in members):
            return
    if args:
        kinds = [type(args[0])] if receiver != "cls" or isinstance(args[0], type) else []
        if receiver != "self" and isinstance(args[0], type):
            kinds.append(args[0])
        for kind in kinds:
            if any(base.__qualname__ == outer for base in kind.__mro__) or _members(kind, fn):
                return
    first, example = ("class", outer.rpartition(".")[2]) if receiver == "cls" else ("instance", "obj")
    raise TypeError(
        f"{fn.__qualname__}.{action} takes the {first} as its first argument: "
        f"write {example}.{fn.__name__}.{action}({example}, ...)"
    )


def _function_of(member: Any) -> Any:
    """Returns the function behind a property, a cached_property, a class method or a static method."""
    if isinstance(member, property):
        return member.fget
    if isinstance(member, functools.cached_property):
        return member.func
    return getattr(member, "__func__", member)


def _wrapped(fn: Any) -> List[Any]:
    """Returns the function and those that it wraps through ``functools.wraps``."""
    found = [fn]
    while hasattr(found[-1], "__wrapped__") and len(found) < 100:
        found.append(found[-1].__wrapped__)
    return found


def key_ignores_instance(fn: Callable[..., Any], key: Callable[..., Any]) -> bool:
    """Returns whether a function may be a method whose ``key`` does not use the instance."""
    return bool(_class_name(fn)) and inspect.isfunction(fn) and not _uses_first(key)


def _uses_first(key: Callable[..., Any]) -> bool:
    code = getattr(key, "__code__", None)
    if code is None:  # It is a built-in, such as str.
        return True
    if not code.co_argcount:
        return False
    first = code.co_varnames[1 if inspect.ismethod(key) else 0]
    loads = (each.argval for each in dis.get_instructions(code) if each.opname.startswith("LOAD_"))
    return any(first == value or (type(value) is tuple and first in value) for value in loads)


def _is_view(kind: Any) -> bool:
    return any((base.__module__, base.__name__) in VIEWS for base in kind.__mro__)


def number_of(owner: Any, method: str) -> int:
    address = id(owner)
    known = _known.get(address)
    if known is not None and known[0]() is owner:
        return known[1]
    try:
        reference = weakref.ref(owner, lambda dead: _forget(address, dead))
    except TypeError:
        raise TypeError(
            f"{method} is called for a {type(owner).__name__}, and key does not use the instance (self): "
            "include its ID in the key, or pass dedupe a scope= if instances may share results"
        ) from None
    with _lock:
        known = _known.get(address)
        if known is None or known[0]() is not owner:  # Otherwise another thread has registered it.
            known = _known[address] = reference, next(_numbers)
        return known[1]


def _forget(address: int, dead: weakref.ref[Any]) -> None:
    if fork.is_reset_pending():
        return
    with _lock:
        known = _known.get(address)
        if known is not None and known[0] is dead:
            del _known[address]


def _after_fork() -> None:
    global _lock
    _lock = threading.RLock()  # Another thread may have held the lock at the fork.


fork.in_child(_after_fork)
