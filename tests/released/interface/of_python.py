"""The names, arguments and defaults of the Python package's public modules."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
from collections.abc import Callable, Iterator
from types import ModuleType

import django
from django.conf import settings

import onceflight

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


def of_callable(name: str, function: Callable[..., object]) -> Iterator[tuple[str, str]]:
    needed = []
    for place, parameter in enumerate(inspect.signature(function).parameters.values()):
        if parameter.name == "self" or parameter.name.startswith("_") or parameter.kind == parameter.VAR_KEYWORD:
            continue
        if parameter.kind == parameter.VAR_POSITIONAL:
            yield name, f"{place} is *"
            continue
        # Callers cannot see the name of a positional-only parameter.
        label = f"#{place}" if parameter.kind == parameter.POSITIONAL_ONLY else parameter.name
        if parameter.kind == parameter.POSITIONAL_OR_KEYWORD:
            yield name, f"{place} is {label}"
        if parameter.default is parameter.empty:
            needed.append(label)
        else:
            yield name, f"{label}={text_of(parameter.default)}"
    yield name, f"needs {' '.join(needed) or 'nothing'}"
    if inspect.iscoroutinefunction(function):
        yield name, "is async"


def text_of(value: object) -> str:
    """Returns a representation without addresses or paths."""
    is_opaque = inspect.isroutine(value) or inspect.ismodule(value) or " at 0x" in repr(value)
    if isinstance(value, (set, frozenset)):
        return repr(sorted(value))
    return "..." if is_opaque else repr(value)


def of_class(name: str, item: type) -> Iterator[tuple[str, str]]:
    bases = item.__mro__[1:-1]
    for base in bases:
        if base.__name__ in onceflight.__all__ or base.__module__ in ("builtins", "enum"):
            yield name, f"is a {base.__name__}"
    # A third-party base class provides its members whether or not we override them.
    foreign = [base for base in bases if base.__module__.split(".")[0] in ("httpx", "httpx2", "requests")]
    if foreign:
        yield name, f"is a {foreign[0].__module__.split('.')[0]}.{foreign[0].__name__}"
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
            yield from (fact for fact in options if "=" in fact[1])
    for base in filter(is_ours, item.__mro__):
        yield from ((name, f"has {field}") for field in getattr(base, "__annotations__", {}) if field[0] != "_")
    if hasattr(item, "_fields"):
        yield from ((name, f"field {place} is {field}") for place, field in enumerate(item._fields))


def of_item(name: str, item: object) -> Iterator[tuple[str, str]]:
    yield name, ""
    if inspect.isclass(item):
        yield from of_class(name, item)
    elif inspect.isroutine(item) and not inspect.ismethoddescriptor(item):
        yield from of_callable(name, item)
    elif isinstance(item, (str, int)) and "version" not in name:
        yield name, repr(item)


def public_modules() -> Iterator[ModuleType]:
    yield onceflight
    for info in pkgutil.walk_packages(onceflight.__path__, "onceflight."):
        if "._" not in info.name:
            yield importlib.import_module(info.name)


def package() -> Iterator[tuple[str, str]]:
    apps = ["django.contrib.admin", "django.contrib.auth", "django.contrib.contenttypes", "onceflight.django"]
    settings.configure(INSTALLED_APPS=apps, DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}})
    django.setup()
    for module in public_modules():
        for name in [*getattr(module, "__all__", []), *DOCUMENTED.get(module.__name__, [])]:
            if hasattr(module, name):
                yield from of_item(f"{module.__name__}.{name}", getattr(module, name))
    yield from ((path, "") for path in PATHS if exists(path))
    for name in ("forget", "renew"):
        if hasattr(onceflight.dedupe(onceflight.Table(), key=str)(text_of), name):
            yield "onceflight.dedupe", f"adds {name}"
    defaults = importlib.import_module("onceflight.django.conf").DEFAULTS
    yield from (("django.settings.ONCEFLIGHT", f"{name}={value!r}") for name, value in defaults.items())
    yield from (("django.template", f"tag {tag}") for tag in pkgutil.resolve_name(TAGS).tags)


def exists(path: str) -> bool:
    module, _, name = path.rpartition(".")
    try:
        return hasattr(importlib.import_module(module), name) or bool(importlib.import_module(path))
    except ImportError:
        return False
