"""Names classes in stored results and keys, and finds them again without importing anything.

A name is ``module:qualname``. A class of the main script is ``__main__/script:qualname``, so that both the script and
the programs that import it can find the class.

joblib and Dask send a script's classes to their workers by value, with cloudpickle. Such a copy is not an attribute of
any module in the worker, so it is looked up in cloudpickle's registry and named after the script that it came from.
"""

from __future__ import annotations

import sys
from functools import lru_cache
from pathlib import Path
from types import FunctionType
from typing import Any

MAIN = "__main__/"
_CLOUDPICKLES = ("cloudpickle.cloudpickle", "joblib.externals.cloudpickle.cloudpickle")

_sender: str | None = None


class UnnamedClass(TypeError):
    """The name of a class does not resolve to that class.

    This is true of a local class. It is also true of a class in a Streamlit script, because each session that runs the
    script replaces ``__main__``.
    """

    remedy = "define the class once, at the top level of an imported module"


def note_sender(script: str) -> None:
    """Records the script that has sent a table to this process."""
    global _sender
    _sender = script


def stored_name(kind: type) -> str:
    """Returns the name of a class. Raises `UnnamedClass` if looking up that name would not find this class."""
    module = kind.__module__
    if module in ("__main__", "__mp_main__"):
        module = MAIN + (main_script() if _attribute("__main__", kind.__qualname__) is kind else _origin(kind))
    name = f"{module}:{kind.__qualname__}"
    if _imported(name) is not kind and look_up(name) is not kind:
        raise UnnamedClass(f"{name} couldn't be found by its name when it is read, so {UnnamedClass.remedy}")
    return name


def class_name(kind: type) -> str:
    """The name in keys, which is the same in a script and in the programs that import it."""
    return stored_name(kind).removeprefix(MAIN)


def binding_of(definition: Any) -> tuple[str, str] | None:
    """Returns the two parts of ``class_name`` in less time, or None if the class or function is not bound to that name.

    The result must not be cached, because a name can be rebound, and Python deletes ``__file__`` when a script ends.
    """
    module = definition.__module__
    qualname = definition.__qualname__
    if module == "__mp_main__":
        module = "__main__"
    # The first lookup is the faster one, but only the second finds a nested class.
    if getattr(sys.modules.get(module), qualname, None) is definition or _attribute(module, qualname) is definition:
        return main_script() if module == "__main__" else module, qualname
    return None


def has_name(kind: type) -> bool:
    try:
        return bool(stored_name(kind))
    except TypeError:
        return False


def look_up(name: str) -> Any:
    """Returns None if this process has nothing of that name."""
    found = _imported(name)
    if name.startswith(MAIN) and _is_worker():
        # A spawned worker also imports the script, but its tasks use the copies.
        script, _, qualname = name[len(MAIN) :].partition(":")
        copies = [kind for kind in _copies() if kind.__qualname__ == qualname]
        return next((kind for kind in copies if _script_of(kind) in (script, None)), found)
    return found


def main_script() -> str:
    """The name under which other programs import the main module. It is empty in an interactive session."""
    main: Any = sys.modules["__main__"]
    spec, file = getattr(main, "__spec__", None), getattr(main, "__file__", None)
    return str(spec.name) if spec is not None else _stem(file or "")


@lru_cache(maxsize=1)
def _stem(file: str) -> str:
    """Parsing the path would take a third of a cache hit whose argument is a script's class."""
    return Path(file).stem


def _imported(name: str) -> Any:
    module, _, qualname = name.partition(":")
    modules = [module]
    if module.startswith(MAIN):
        script = module[len(MAIN) :]
        modules = ["__main__", script] if script == main_script() else [script, "__main__"]
    for each in modules:
        if (found := _attribute(each, qualname)) is not None:
            return found
    return None


def _attribute(module: str, qualname: str) -> Any:
    found: Any = sys.modules.get(module)
    for part in qualname.split("."):
        found = getattr(found, part, None)
    return found


def _is_worker() -> bool:
    multiprocessing = sys.modules.get("multiprocessing")
    return _sender is not None or (multiprocessing is not None and multiprocessing.parent_process() is not None)


def _copies() -> list[type]:
    """The script classes that cloudpickle has rebuilt, newest first. cloudpickle has no public list of them."""
    registries = (getattr(sys.modules.get(name), "_DYNAMIC_CLASS_TRACKER_BY_ID", None) for name in _CLOUDPICKLES)
    kinds = [reference() for registry in filter(None, registries) for reference in registry.valuerefs()]
    return [kind for kind in reversed(kinds) if isinstance(kind, type) and kind.__module__ == "__main__"]


def _origin(kind: type) -> str:
    """Returns the script that a copied class came from. Only a class's methods record their script, so for a class
    without methods, such as an enum, the script is inferred from the sender or from other copies.
    """
    scripts = (_script_of(kind), _sender, *map(_script_of, _copies()), main_script())
    return next(script for script in scripts if script is not None)


def _script_of(kind: type) -> str | None:
    for member in list(vars(kind).values()):
        if isinstance(member, FunctionType) and member.__globals__.get("__name__") == "__main__":
            package, file = member.__globals__.get("__package__"), member.__globals__.get("__file__")
            return ".".join(filter(None, (package, Path(file or "").stem)))
    return None
