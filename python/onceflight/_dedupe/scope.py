"""Derives a decorated function's scope from its module and qualified name, if that name is unique.

All lambdas of a module share a name, as do the closures that an outer function creates on each call. In memory, such a
function also gets a sequence number. With a store, the function needs an explicit scope, because other processes would
not assign the same number.

Every script's module is called ``__main__``, so with a store, a script's functions need an explicit scope too. A
program that loads files by path, as Airflow does, generates module names that may change with each deployment.
"""

from __future__ import annotations

import hashlib
import inspect
import itertools
import weakref
from pathlib import PurePath
from types import CodeType
from typing import Any, Callable, Dict, Iterator, Optional, Union

from .._common.warn import warn

_numbers = itertools.count(1)


def scope_of(fn: Callable[..., Any], durable: bool, seen_functions: Dict[str, Any]) -> str:
    """``seen_functions`` holds the inner functions and wrappers that the table has already seen."""
    module = getattr(fn, "__module__", None)
    if module == "__mp_main__":  # This is the parent's main module in a multiprocessing child.
        module = "__main__"
    name = f"{module}.{getattr(fn, '__qualname__', type(fn).__name__)}"
    reason = _ambiguity(fn, name, seen_functions)
    if reason is None and durable and module == "__main__":
        reason = "every script's module is __main__, so another script may have a function of that name"
    if reason is None:
        if durable and _has_generated_module(fn):
            warn(
                f"{name} has the name of a module that wasn't imported by the name of its file. If that name changes, "
                f"as with a deployment, its work is done again. Pass dedupe a scope=; scope={name!r} finds the "
                "results that it has had until now"
            )
        return name
    if not durable:
        return f"{name}#{next(_numbers)}"
    raise TypeError(
        f"{name} needs a name of its own in a store: {reason}. Pass dedupe a scope=, the same in all "
        f"processes. scope={name!r} finds the results that it has had until now, if no other function has "
        "used that name"
    )


def _has_generated_module(fn: Callable[..., Any]) -> bool:
    namespace = getattr(inspect.unwrap(fn), "__globals__", {})
    module, file = namespace.get("__name__"), namespace.get("__file__")
    if module is None or not isinstance(file, str):
        return False
    path = PurePath(file)
    stem = path.name.partition(".")[0]
    return bool(module.rpartition(".")[2] != (path.parent.name if stem == "__init__" else stem))


def version_of(fn: Callable[..., Any], version: Union[str, int]) -> str:
    """Returns the version as text. ``True`` stands for a digest of the function's own bytecode. That digest changes
    with the Python version.
    """
    if version is not True:
        return str(version)
    code = getattr(inspect.unwrap(fn), "__code__", None)
    if code is None:
        raise TypeError(f"version=True needs a function written in Python, and {fn!r} is none: pass a number")
    return hashlib.sha256("\0".join(_parts(code)).encode(errors="backslashreplace")).hexdigest()[:16]


def _parts(code: CodeType) -> Iterator[str]:
    yield code.co_code.hex()
    yield repr(code.co_names)
    for value in code.co_consts:
        if isinstance(value, CodeType):
            yield from _parts(value)
        else:  # The order of a set differs between processes.
            yield repr(sorted(map(repr, value)) if isinstance(value, frozenset) else value)


def _ambiguity(fn: Callable[..., Any], name: str, seen_functions: Dict[str, Any]) -> Optional[str]:
    original: Any = inspect.unwrap(fn)  # The wrapper has copied this function's name.
    if (
        fn is not original
        and getattr(fn, "__closure__", None)
        and _is_conflicting_wrapper(fn, original, name, seen_functions)
    ):
        return "another wrapper of the same function has the same name, and may behave differently"
    if not hasattr(fn, "__qualname__"):
        return f"a value of type {type(fn).__name__} has no name"
    if _is_bound(fn, name) or _is_bound(original, name):
        return "it is bound to an object, and the methods of other objects have the same name"
    if name.endswith((".<lambda>", "._")):
        return "other functions may have the same name"
    if "<locals>" not in name or not inspect.isfunction(original):
        return None
    if original.__closure__ or original.__defaults__ or original.__kwdefaults__:
        return "it is recreated by each call of the enclosing function, and may differ each time"
    if seen_functions.setdefault(name, original.__code__) != original.__code__:
        return "another function has the same name"
    return None


def _is_conflicting_wrapper(fn: Any, original: Any, name: str, seen_functions: Dict[str, Any]) -> bool:
    """Returns whether this name already belongs to a wrapper that wraps the same function but behaves differently.

    A reloaded wrapper does not count, because it wraps a new function.
    """
    seen = [each() for each in seen_functions.get(f"wrapped {name}", ())]
    if seen[:1] != [original] or seen[1] is None:
        seen_functions[f"wrapped {name}"] = weakref.ref(original), weakref.ref(fn)
        return False
    return not _is_equivalent(seen[1], fn)


def _is_equivalent(one: Any, other: Any) -> bool:
    try:
        cells = zip(one.__closure__, other.__closure__)
        return one.__code__ is other.__code__ and all(a.cell_contents == b.cell_contents for a, b in cells)
    except Exception:  # The comparison runs user code.
        return False


def _is_bound(fn: Callable[..., Any], name: str) -> bool:
    owner = getattr(fn, "__self__", None)
    if owner is None or inspect.ismodule(owner):  # A C function is bound to its module.
        return False
    own_class = inspect.isclass(owner) and name.startswith(f"{owner.__module__}.{owner.__qualname__}.")
    return not own_class
