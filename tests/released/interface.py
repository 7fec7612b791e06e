"""Checks that every released Python name can still be imported and called as before.

interface.py          compares the package on PYTHONPATH with interface.txt
interface.py --write  adds the facts of that package to interface.txt

Both need the C library and the frameworks that scripts/tools.sh installs.

An interface is a set of facts, one per line:

    f                f exists
    f = 7            f is this constant
    f: is a Base     the class f derives from Base
    f: is async      f is a coroutine function
    f: 1 is x        the argument at position 1 is x
    f: x=7           x can be passed by name, and has this default
    f: x=            x can be passed by name, and is required
    f: needs x y     no other argument is required

New names, new optional arguments and arguments that become optional never fail the check.
"""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import pkgutil
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from unittest.mock import MagicMock

import django
from django.conf import settings

import onceflight
from onceflight import asgi, wsgi

LIST = Path(__file__).with_name("interface.txt")
TAGS = "onceflight.django.templatetags.onceflight:register"
PROTOCOLS = set(
    """__aenter__ __aexit__ __aiter__ __anext__ __await__ __bool__ __call__ __contains__ __enter__ __exit__ __getitem__
    __init__ __iter__ __len__ __next__""".split()
)
# The manual names these, but their modules have no __all__.
DOCUMENTED = {
    "onceflight.typed_json": ["Outdated", "dumps", "exact", "loads"],
    "onceflight.django.templatetags.onceflight": ["idempotency_key"],
}
# These take instances of private classes, so no program can call them.
INTERNAL = {"Coalesce.exchange", "Idempotency.run", "IdempotencyMiddleware.warn_of_twins"}
# Settings, migrations and pickles refer to these by their paths.
PATHS = [
    "onceflight._travel.unpack",
    "onceflight.django.apps.OnceflightConfig",
    "onceflight.django.models.UnknownOutcome",
    "onceflight.django.migrations.0001_initial",
]


def is_ours(item: object) -> bool:
    return (getattr(item, "__module__", None) or "").split(".")[0] == "onceflight"


def of_callable(name: str, function: Callable[..., object]) -> Iterator[str]:
    needed = []
    for place, parameter in enumerate(inspect.signature(function).parameters.values()):
        if parameter.name == "self" or parameter.name.startswith("_") or parameter.kind == parameter.VAR_KEYWORD:
            continue
        if parameter.kind == parameter.VAR_POSITIONAL:
            yield f"{name}: {place} is *"
            continue
        # Callers cannot see the name of a positional-only parameter.
        label = f"#{place}" if parameter.kind == parameter.POSITIONAL_ONLY else parameter.name
        if parameter.kind == parameter.POSITIONAL_OR_KEYWORD:
            yield f"{name}: {place} is {label}"
        if parameter.default is parameter.empty:
            needed.append(label)
            yield f"{name}: {label}="
        else:
            yield f"{name}: {label}={text_of(parameter.default)}"
    yield f"{name}: needs {' '.join(needed) or 'nothing'}"
    if inspect.iscoroutinefunction(function):
        yield f"{name}: is async"


def text_of(value: object) -> str:
    """Returns a representation without addresses or paths."""
    is_opaque = inspect.isroutine(value) or inspect.ismodule(value) or " at 0x" in repr(value)
    if isinstance(value, (set, frozenset)):
        return repr(sorted(value))
    return "..." if is_opaque else repr(value)


def of_class(name: str, item: type) -> Iterator[str]:
    bases = item.__mro__[1:-1]
    for base in bases:
        if base.__name__ in onceflight.__all__ or base.__module__ in ("builtins", "enum"):
            yield f"{name}: is a {base.__name__}"
    # A third-party base class provides its members whether or not we override them.
    foreign = [base for base in bases if base.__module__.split(".")[0] in ("httpx", "httpx2", "requests")]
    if foreign:
        yield f"{name}: is a {foreign[0].__module__.split('.')[0]}.{foreign[0].__name__}"
    for member in dir(item):
        owner = next((base for base in item.__mro__ if member in vars(base)), object)
        is_inherited = member != "__init__" and any(member in vars(base) for base in foreign)
        is_public = (member in PROTOCOLS or member[0] != "_") and f"{item.__name__}.{member}" not in INTERNAL
        if is_ours(owner) and is_public and not is_inherited:
            yield from of_item(f"{name}.{member}", getattr(item, member))
    # A constructor passes **options on to its base class.
    for base in bases:
        if is_ours(base) and "__init__" in vars(base) and item.__init__ is not base.__init__:
            options = of_callable(f"{name}.__init__", vars(base)["__init__"])
            yield from (fact for fact in options if "=" in fact and not fact.endswith("="))
    for base in filter(is_ours, item.__mro__):
        yield from (f"{name}.{field}" for field in getattr(base, "__annotations__", {}) if field[0] != "_")
    if hasattr(item, "_fields"):
        yield from (f"{name}: field {place} is {field}" for place, field in enumerate(item._fields))
    if dataclasses.is_dataclass(item):
        yield from (f"{name}.{field.name}" for field in dataclasses.fields(item) if field.name[0] != "_")


def of_item(name: str, item: object) -> Iterator[str]:
    yield name
    if inspect.isclass(item):
        yield from of_class(name, item)
    elif inspect.isroutine(item) and not inspect.ismethoddescriptor(item):
        yield from of_callable(name, item)
    elif isinstance(item, (str, int)) and "version" not in name:
        yield f"{name} = {item!r}"


def public_modules() -> Iterator[ModuleType]:
    yield onceflight
    for info in pkgutil.walk_packages(onceflight.__path__, "onceflight."):
        if "._" not in info.name:
            yield importlib.import_module(info.name)


def of_package() -> Iterator[str]:
    for module in public_modules():
        for name in [*getattr(module, "__all__", []), *DOCUMENTED.get(module.__name__, [])]:
            if hasattr(module, name):
                item = getattr(module, name)
                yield from of_item(f"{module.__name__}.{name}", item)
                # Programs also import a name from the public module that defines it.
                if is_ours(item) and "._" not in item.__module__ and getattr(item, "__name__", None) == name:
                    yield f"{item.__module__}.{name}"
    yield from filter(exists, PATHS)
    for name in ("forget", "renew"):
        if hasattr(onceflight.dedupe(onceflight.Table(), key=str)(text_of), name):
            yield f"onceflight.dedupe: adds {name}"
    defaults = importlib.import_module("onceflight.django.conf").DEFAULTS
    yield from (f"django.settings.ONCEFLIGHT: {name}={value!r}" for name, value in defaults.items())
    yield from (f"django.template: tag {tag}" for tag in pkgutil.resolve_name(TAGS).tags)


def exists(path: str) -> bool:
    module, _, name = path.rpartition(".")
    try:
        return hasattr(importlib.import_module(module), name) or bool(importlib.import_module(path))
    except ImportError:
        return False


def holds(fact: str, current: set[str]) -> bool:
    """Returns whether callers that rely on a released fact still work."""
    if fact in current:
        return True
    if " " not in fact:
        return exists(fact)  # The name may have moved behind a re-export.
    if fact.endswith("="):
        return any(other.startswith(fact) for other in current)
    if needs := re.fullmatch(r"(.*: needs )(.*)", fact):
        allowed = {*needs[2].split(), "nothing"}
        return any(allowed >= set(other[len(needs[1]) :].split()) for other in current if other.startswith(needs[1]))
    return False


def main() -> int:
    apps = ["django.contrib.admin", "django.contrib.auth", "django.contrib.contenttypes", "onceflight.django"]
    settings.configure(INSTALLED_APPS=apps, DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}})
    django.setup()
    # The middlewares accept the table's options without naming them.
    for middleware in (asgi.Idempotency, wsgi.Idempotency):
        middleware(MagicMock(), "memory:", lease=30, on_lease_expired="hold")

    released, current = set(LIST.read_text(encoding="utf-8").splitlines()), set(of_package())
    if sys.argv[1:] == ["--write"]:
        LIST.write_text("".join(f"{fact}\n" for fact in sorted(released | current)), encoding="utf-8")
    broken = sorted(fact for fact in released if not holds(fact, current))
    for fact in broken:
        print(f"released, but no longer true: {fact}")
    print(f"released Python interface: {len(released) - len(broken)} of {len(released)} facts hold")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
