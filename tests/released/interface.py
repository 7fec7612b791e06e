"""The Python names that were released, and what could be called how: each must still be so.

interface.py          compares today's with interface.txt
interface.py --write  adds today's new ones to interface.txt

Both need the C library, which has some of the defaults.

An interface is a set of facts, one a line. New names and optional arguments add facts, which is fine. What
breaks a program takes one away: a name that is gone, an argument that was renamed, moved or has another
default, and one that has become necessary.
"""

import contextlib
import importlib
import inspect
import pkgutil
import sys
from pathlib import Path
from typing import Callable, Iterator, Set
from unittest.mock import MagicMock

HERE = Path(__file__).parent
LIST = HERE / "interface.txt"
CALLED = {"__aenter__", "__aexit__", "__call__", "__enter__", "__exit__", "__init__", "__iter__", "__len__"}

ROOT = HERE.parent.parent
sys.path.insert(0, str(ROOT / "python"))

onceflight, asgi, wsgi = map(importlib.import_module, ["onceflight", "onceflight.asgi", "onceflight.wsgi"])


def is_ours(item: object) -> bool:
    return (getattr(item, "__module__", None) or "").split(".")[0] == "onceflight"


def of_callable(name: str, function: Callable[..., object]) -> Iterator[str]:
    """`f: 1 is x`, by position; `f: x=7`, by name; `f: needs x`: one more, and that line is gone."""
    needed = []
    for place, parameter in enumerate(inspect.signature(function).parameters.values()):
        if parameter.name == "self" or parameter.name.startswith("_"):
            continue
        if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.VAR_POSITIONAL):
            yield f"{name}: {place} is {parameter.name}"
        if parameter.kind in (parameter.VAR_KEYWORD, parameter.VAR_POSITIONAL):
            continue
        if parameter.default is parameter.empty:
            needed.append(parameter.name)
            yield f"{name}: {parameter.name}="
        else:
            value = parameter.default
            named = inspect.isroutine(value) or inspect.ismodule(value)  # their text has addresses and paths
            yield f"{name}: {parameter.name}={'...' if named else repr(value)}"
    yield f"{name}: needs {' '.join(needed) or 'nothing'}"


def of_class(name: str, item: type) -> Iterator[str]:
    for base in item.__mro__[1:-1]:
        if base.__name__ in onceflight.__all__ or base.__module__ in ("builtins", "enum"):
            yield f"{name}: is a {base.__name__}"
    for member in dir(item):
        owner = next((base for base in item.__mro__ if member in vars(base)), object)
        if is_ours(owner) and (member in CALLED or member[0] != "_"):
            yield from of_item(f"{name}.{member}", getattr(item, member))
    # What a constructor passes on: its own words for it are **options.
    for base in item.__mro__[1:]:
        if is_ours(base) and "__init__" in vars(base) and item.__init__ is not base.__init__:  # type: ignore[misc]
            options = of_callable(f"{name}.__init__", vars(base)["__init__"])
            yield from (fact for fact in options if "=" in fact and not fact.endswith("="))
    yield from (f"{name}.{field}" for field in getattr(item, "__annotations__", {}) if field[0] != "_")


def of_item(name: str, item: object) -> Iterator[str]:
    yield name
    if inspect.isclass(item):
        yield from of_class(name, item)
    elif inspect.isroutine(item):
        yield from of_callable(name, item)
    elif isinstance(item, (str, int)) and "version" not in name:
        yield f"{name} = {item!r}"


def facts() -> Set[str]:
    found: Set[str] = set()
    for module in (onceflight, asgi, wsgi):
        for name in module.__all__:
            found.update(of_item(f"{module.__name__}.{name}", getattr(module, name)))
    # Where a public name is defined, programs import it from, too.
    for info in pkgutil.iter_modules(onceflight.__path__, "onceflight."):
        if info.name.startswith("onceflight._"):
            continue
        # A module may need a package that isn't here. If it was released, its facts are missed.
        with contextlib.suppress(ImportError):
            for name, item in vars(importlib.import_module(info.name)).items():
                if name in onceflight.__all__ and getattr(item, "__module__", None) == info.name:
                    found.add(f"{info.name}.{name}")
    return found


def main() -> int:
    # No middleware names the table's options, and both take them.
    for middleware in (asgi.Idempotency, wsgi.Idempotency):
        middleware(MagicMock(), "memory:", lease=30, on_lease_expired="hold")
    released = set(LIST.read_text(encoding="utf-8").splitlines())
    if sys.argv[1:] == ["--write"]:
        LIST.write_text("".join(f"{fact}\n" for fact in sorted(released | facts())), encoding="utf-8")
    gone = released - facts()
    for fact in sorted(gone):
        print(f"was released, and isn't so any more: {fact}")
    return 1 if gone else 0


if __name__ == "__main__":
    sys.exit(main())
